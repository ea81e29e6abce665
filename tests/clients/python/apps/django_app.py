import asyncio
import json
import os

import shop
from django.conf import settings
from django.core.asgi import get_asgi_application
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse, JsonResponse, StreamingHttpResponse
from django.test import override_settings
from django.urls import path

from onceward_client.django import RateLimit

IS_ASGI = os.environ["NAME"] == "django-asgi"

settings.configure(
    ALLOWED_HOSTS=["127.0.0.1"],
    ROOT_URLCONF=__name__,
    SECRET_KEY="only for tests",
    MIDDLEWARE=["django_app.Outer", "onceward_client.django.Idempotency", "onceward_client.django.RateLimit"],
    ONCEWARD={"nodes": shop.NODES},
    ONCEWARD_LIMITS=shop.LIMITS,
    ONCEWARD_IDEMPOTENCY=shop.IDEMPOTENCY,
)


class Outer(RateLimit):
    def __init__(self, get_response):
        with override_settings(ONCEWARD_LIMITS=[shop.OUTER]):
            super().__init__(get_response)


async def stream(chunks):
    while chunk := await asyncio.to_thread(next, chunks, None):
        yield chunk


def respond(request, number):
    amount = json.load(request)["amount"] if request.path == "/payments" else len(request.body)
    status, body, headers = shop.receipt(request.GET, number, amount, request.onceward, request.onceward_cost)
    if isinstance(body, dict):
        return JsonResponse(body, status=status, headers=headers)
    return StreamingHttpResponse(stream(body) if IS_ASGI else body, status=status, headers=headers)


def pay(request):
    return respond(request, shop.charge(request.GET))


async def pay_async(request):
    return respond(request, await asyncio.to_thread(shop.charge, request.GET))


def stall(_):
    return HttpResponse(shop.stall())


async def stall_async(request):
    return stall(request)


view = pay_async if IS_ASGI else pay
urlpatterns = [path("ping", lambda _: HttpResponse()), path("payments", view), path("uploads", view)]
urlpatterns += [path("stall", stall_async if IS_ASGI else stall)]
app = get_asgi_application() if IS_ASGI else get_wsgi_application()
