import os
import sys
from functools import partial
from urllib.parse import urlsplit

import django
import till
from asgiref.sync import sync_to_async
from django.conf import settings
from django.core import asgi, management, wsgi
from django.db import connection, models, transaction
from django.http import Http404, HttpResponse, JsonResponse
from django.urls import path
from django.utils.deprecation import MiddlewareMixin

from onceward_client import Onceward
from onceward_client.django import idempotent

url = urlsplit(till.DATABASE)
database = {"ENGINE": "django.db.backends." + url.scheme.replace("sqlite", "sqlite3"), "NAME": url.path[1:]}
database |= {"HOST": url.hostname, "PORT": url.port, "USER": url.username, "ATOMIC_REQUESTS": till.KIND == "django-atomic"}
if "sqlite" in url.scheme:
    database["OPTIONS"] = {"transaction_mode": os.environ.get("TRANSACTION_MODE")}
KEYS = "onceward_client.django.Idempotency"
LOGIN = ["django.contrib.sessions.middleware.SessionMiddleware", "django.contrib.auth.middleware.AuthenticationMiddleware"]
settings.configure(
    ROOT_URLCONF=__name__,
    ALLOWED_HOSTS=["*"],
    SECRET_KEY="only for this test",
    DATABASES={"default": database},
    INSTALLED_APPS=["onceward_client.receipts", "django.contrib.auth", "django.contrib.contenttypes"],
    MIDDLEWARE=[*LOGIN, f"{__name__}.Errors", *([] if "WITHOUT_MIDDLEWARE" in os.environ else [KEYS])],
    SESSION_ENGINE="django.contrib.sessions.backends.signed_cookies",
    PASSWORD_HASHERS=["django.contrib.auth.hashers.MD5PasswordHasher"],
    TEMPLATES=[
        {
            "BACKEND": "django.template.backends.django.DjangoTemplates",
            "OPTIONS": {"loaders": [("django.template.loaders.locmem.Loader", {"registration/login.html": "{% csrf_token %}"})]},
        }
    ],
    LOGGING_CONFIG=None,
    ONCEWARD=till.CLIENT,
    ONCEWARD_IDEMPOTENCY=till.KEYED | {"database": "default", "when": lambda request: request.path == "/wide"},
)
django.setup()
onceward = Onceward(**till.CLIENT)


class Payment(models.Model):
    ref, amount = models.TextField(), models.IntegerField(null=True)

    class Meta:
        app_label, db_table = "till", "payments"


class Errors(MiddlewareMixin):
    def process_exception(self, _, error):
        return HttpResponse(status=303) if isinstance(error, till.Redirected) else None


def answer(request, payment):
    if "x-sql" in request.headers:
        connection.cursor().execute(request.headers["x-sql"])
    body = {"id": payment.pk, "ref": payment.ref}
    return JsonResponse(body, status=till.finish(request.headers, request.onceward, body, Http404))


def pay_plainly(user, query, statement):
    try:
        with transaction.atomic():
            payment = Payment.objects.create(ref=query["ref"], amount=query.get("amount"))
            onceward.publish(user, "payment.created", body := {"id": payment.pk, "ref": payment.ref}, transaction="default")
            if statement:
                connection.cursor().execute(statement)
            till.end_plain(query)
        return body
    finally:
        if query.get("job"):
            connection.close()


def plain(request):
    write = partial(pay_plainly, request.headers["x-user"], request.GET, request.headers.get("x-sql"))
    body, status = till.plain(write, request.GET)
    return JsonResponse(body, status=status)


def is_plain(request):
    return request.path == "/plain" and "idempotency-key" not in request.headers


def pay(request):
    if is_plain(request):
        return plain(request)
    return answer(request, Payment.objects.create(ref=request.GET["ref"]))


async def pay_async(request):
    if is_plain(request):
        return await sync_to_async(plain)(request)
    return await sync_to_async(answer)(request, await Payment.objects.acreate(ref=request.GET["ref"]))


is_async = till.KIND == "django-async"
view = pay_async if is_async else pay
urlpatterns = [] if "WITHOUT_VIEWS" in os.environ else [
    path("pay", idempotent(**till.KEYED, database="default")(view)),
    path("brief", idempotent(**till.KEYED, database="default", ttl=1)(view)),
    path("plain", idempotent(**till.KEYED)(view)),
    path("wide", view),
    path("sweep", django.db.transaction.non_atomic_requests(lambda _: JsonResponse(vars(onceward.sweep("default"))))),
]
app = asgi.get_asgi_application() if is_async else wsgi.get_wsgi_application()
exec(os.environ.get("RECIPE", ""))

if __name__ == "__main__":
    management.execute_from_command_line(sys.argv)
