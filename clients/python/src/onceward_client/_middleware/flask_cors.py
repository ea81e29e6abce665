"""The CORS layer of a Flask application: its `after_request` functions, and the decorator `cross_origin` of Flask-Cors."""

from __future__ import annotations

import io
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from flask import Flask, request

from .._log import log
from .cors import PREFIX, lowered
from .messages import Headers, Reply, Request

# The headers of a request that CORS depends on.
_CORS_HEADERS = ("HTTP_HOST", "HTTP_ORIGIN", "HTTP_ACCESS_CONTROL_")


def cors_of(app: Flask, head: Request, status: int) -> Reply:
    """Neither the view nor a `before_request` function runs, because the request has not passed its limit."""
    environ = head.raw | {"wsgi.input": io.BytesIO(), "CONTENT_LENGTH": "0"}
    response: Any = app.response_class(status=status)
    with _optional(), app.request_context(environ):
        view = app.view_functions.get(request.endpoint or "")
        # A decorator that handles OPTIONS instead of its view tells Flask so with these attributes.
        if "OPTIONS" in getattr(view, "required_methods", ()) and getattr(view, "provide_automatic_options", None) is False:
            response.headers.extend(_of_decorator(app, environ))
        for blueprint in (*request.blueprints, None):
            for function in reversed(app.after_request_funcs.get(blueprint, ())):
                with _optional():
                    response = app.ensure_sync(function)(response) or response
    return Reply(status, lowered(list(response.headers)), b"")


def _of_decorator(app: Flask, environ: dict[str, Any]) -> Headers:
    """The decorator gets no credentials, so that nobody can try them without a limit."""
    bare = {name: value for name, value in environ.items() if not name.startswith("HTTP_") or name.startswith(_CORS_HEADERS)}
    with _optional(), app.request_context(bare | {"REQUEST_METHOD": "OPTIONS", "QUERY_STRING": ""}):
        view = app.view_functions[request.endpoint or ""]
        headers = lowered(list(app.make_response(app.ensure_sync(view)(**request.view_args or {})).headers))
        return [header for header in headers if header[0].startswith(PREFIX) or header[0] == "vary"]
    return []


@contextmanager
def _optional() -> Iterator[None]:
    """A function may rely on one that has not run."""
    try:
        yield
    except Exception as error:
        log.debug("a function of the application gave no CORS headers: %r", error)
