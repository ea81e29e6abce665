import os
import sys
from wsgiref.simple_server import make_server

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse
from django.urls import path

APPS = ["django.contrib.auth", "django.contrib.contenttypes"]
settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"], SECRET_KEY="0", INSTALLED_APPS=APPS)
application = get_wsgi_application()

from django.contrib.auth.forms import UsernameField  # noqa: E402
from rest_framework.decorators import api_view  # noqa: E402
from rest_framework.urlpatterns import format_suffix_patterns  # noqa: E402


def view(**names):
    @api_view(list(names))
    def handle(request, email=None, **_):
        name = names[request.method]
        given = (request.GET if name == "search" else request.data).get("email")
        with open(os.environ["LOG"], "a") as log:
            print(name, email or UsernameField().to_python(given), file=log)
        return HttpResponse()

    return handle


ROUTES = {"login": view(POST="login"), "search": view(POST="search"), "payments": view(POST="pay")}
ROUTES["items/<slug:email>"] = view(POST="create", DELETE="destroy")
urlpatterns = format_suffix_patterns([path(*route) for route in ROUTES.items()])
make_server("127.0.0.1", int(sys.argv[1]), application).serve_forever()
