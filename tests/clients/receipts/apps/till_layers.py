"""The application of `INNER` inside app-wide middleware, as the README sets that up. `OUTER` has its further options.

With `x-api-key`, the two layers have different accounts. With `x-between`, the process dies before the inner one begins.
"""

import importlib
import json
import os
import signal
from typing import Any

import till
import till_sqlalchemy
from sqlalchemy import create_engine
from sqlalchemy.orm import Session

from onceward_client import asgi, hashed, wsgi


def outer_account(request: Any) -> str | None:
    return hashed(request.headers.get("x-api-key")) or request.headers.get("x-user")


def inner_account(request: Any) -> str | None:
    if "x-between" in request.headers:
        os.kill(os.getpid(), signal.SIGKILL)
    return None if "x-stranger" in request.headers else request.headers.get("x-user")


till.KIND, till.KEYED["account"] = os.environ["INNER"], inner_account
framework = till.KIND.split("-")[0]
inner = importlib.import_module(f"till_{framework}")
options = till.KEYED | {"account": outer_account} | json.loads(os.environ["OUTER"])
if framework == "django":
    from ninja import NinjaAPI
    from rest_framework.decorators import api_view

    keyed, api = inner.idempotent(**till.KEYED, database="default"), NinjaAPI()
    api.post("/pay")(keyed(inner.pay))
    databases = inner.settings.DATABASES
    databases["other"] = databases["default"] | {"NAME": os.environ["OTHER"].rpartition("/")[2]}
    inner.settings.ONCEWARD_IDEMPOTENCY = options
    inner.urlpatterns += [
        inner.path("blocking", keyed(inner.pay)),
        inner.path("awaiting", keyed(inner.pay_async)),
        inner.path("rest", api_view(["POST"])(keyed(inner.pay))),
        inner.path("ninja/", api.urls),
        inner.path("elsewhere", inner.idempotent(**till.KEYED, database="other")(inner.pay)),
    ]
    app = type(inner.app)()
else:
    engine, app = create_engine(till_sqlalchemy.URL), inner.app
    if "database" in options:
        options["database"] = lambda _: Session(engine)
    if framework == "flask":
        app.wsgi_app = wsgi.Idempotency(app.wsgi_app, inner.onceward, **options)
    else:
        app.add_middleware(asgi.Idempotency, inner.onceward, **options)
