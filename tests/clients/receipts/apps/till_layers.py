"""The application of `INNER` inside app-wide middleware, as the README sets that up. `OUTER` has its further options.

With `x-api-key`, the two layers have different accounts.
"""

import importlib
import json
import os
from typing import Any

import till

from onceward_client import asgi, hashed, wsgi


def outer_account(request: Any) -> str | None:
    return hashed(request.headers.get("x-api-key")) or request.headers.get("x-user")


till.KIND = os.environ["INNER"]
framework = till.KIND.split("-")[0]
inner = importlib.import_module(f"till_{framework}")
options = till.KEYED | {"account": outer_account} | json.loads(os.environ["OUTER"])
options["when"] = lambda request: request.path != "/elsewhere" and "x-left-out" not in request.headers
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
        inner.path("rest", api_view(["POST"])(keyed(inner.pay))),
        inner.path("ninja/", api.urls),
        inner.path("elsewhere", inner.idempotent(**till.KEYED, database="other")(inner.pay)),
    ]
    app = type(inner.app)()
else:
    app = inner.app
    if framework == "flask":
        app.wsgi_app = wsgi.Idempotency(app.wsgi_app, inner.onceward, **options)
    else:
        app.add_middleware(asgi.Idempotency, inner.onceward, **options)
