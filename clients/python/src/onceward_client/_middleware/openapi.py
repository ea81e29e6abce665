"""Adds the key's header, and the responses 409, 422 and 429, to the OpenAPI document of a FastAPI application.

It only adds to what `app.openapi()` returns, so the application's own parameters, responses and schemas stay as they are.
"""

from __future__ import annotations

import copy
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from .._libraries import is_instance
from .fastapi_routes import dependencies_of, with_included
from .idempotency import SAFE_METHODS
from .key_settings import KeySettings

Json = dict[str, Any]
#: Changes the operation of a method for one limit or idempotency layer. A second call changes nothing more.
Describe = Callable[[str, Json], None]

#: A dependency has its `Describe` under this name.
DESCRIBE = "_onceward_describe"
#: By the class of middleware, the function that makes a `Describe` of its options.
OF_MIDDLEWARE: dict[object, Callable[[Mapping[str, Any]], Describe]] = {}

_MEDIA_TYPE = "application/problem+json"
_NAME = "OncewardProblem"
_REFERENCE = f"#/components/schemas/{_NAME}"
_PROBLEM = {
    "title": _NAME,
    "description": "Problem details (RFC 9457) of a rate limit or an idempotency key.",
    "type": "object",
    "required": ["type", "title", "status", "detail", "code"],
    "properties": {
        "type": {"type": "string"},
        "title": {"type": "string"},
        "status": {"type": "integer"},
        "detail": {"type": "string"},
        "code": {"type": "string", "description": "The kind of the problem, such as `in_progress` or `rate_limited`."},
        "reason": {"type": "string", "description": "What a 429 is about, such as `rate`, `quota` or `slots`."},
        "retry_after_ms": {"type": "integer", "description": "How long to wait, if a retry can succeed."},
    },
}
_RETRY_AFTER = {"description": "The seconds to wait, if a retry can succeed.", "schema": {"type": "integer"}}
_KEY = "A value that is new for each operation, and the same for its retries. A retry gets the first response."
_MEANINGS = {
    "409": "A request with this idempotency key is still running (`in_progress`), or a retry can't get its response.",
    "422": "This idempotency key belongs to another request (`fingerprint_mismatch`).",
    "429": "A limit is used up (`rate_limited`).",
}


def of_keys(options: Mapping[str, Any]) -> Describe:
    header = options.get("key_header", KeySettings.key_header)
    # Only a request tells whether `when` selects it.
    is_required = bool(options.get("required")) and options.get("when") is None

    def describe(method: str, operation: Json) -> None:
        if method in SAFE_METHODS:
            return
        parameters = operation.setdefault("parameters", [])
        key = next((one for one in parameters if one.get("in") == "header" and one["name"].lower() == header.lower()), None)
        if key is None:
            schema = {"type": "string", "minLength": 1, "maxLength": 255}
            parameters.append(key := {"name": header, "in": "header", "required": False, "description": _KEY, "schema": schema})
        key["required"] = is_required or key.get("required", False)
        _add_response(operation, "409")
        _add_response(operation, "422")

    return describe


def of_limit(options: Mapping[str, Any]) -> Describe:
    """Only the application knows the body that its `refusal` returns."""
    return lambda _, operation: _add_response(operation, "429", has_problem=options.get("refusal") is None)


def _add_response(operation: Json, status: str, has_problem: bool = True) -> None:
    responses = operation.setdefault("responses", {})
    # A status hides the range and the default, which the application may use for its own responses with that status.
    wider = responses.get("4XX") or responses.get("default") or {}
    response = responses.setdefault(status, copy.deepcopy(wider) or {"description": ""})
    if "$ref" in response:
        return
    if _MEANINGS[status] not in (own := response.get("description", "")):
        response["description"] = f"{own}\n\n{_MEANINGS[status]}".strip()
    if status != "422":
        response.setdefault("headers", {}).setdefault("Retry-After", copy.deepcopy(_RETRY_AFTER))
    if has_problem:
        media, problem = response.setdefault("content", {}).setdefault(_MEDIA_TYPE, {}), {"$ref": _REFERENCE}
        schema = media.setdefault("schema", problem)
        if problem not in (schema, *schema.get("anyOf", ())):
            media["schema"] = {"anyOf": [schema, problem]}


def extend_document(app: Any, *layers: Describe) -> None:
    """`layers` stand around all routes. It does nothing unless `app` is a FastAPI application."""
    if is_instance(app, "fastapi", "FastAPI"):
        # The application may have replaced `openapi` since the last call.
        if not isinstance(app.openapi, _Extended):
            app.openapi = _Extended(app, app.openapi)
        vars(app).setdefault(DESCRIBE, []).extend(layers)


class _Extended:
    def __init__(self, app: Any, openapi: Callable[[], Json]) -> None:
        self._app, self._openapi = app, openapi

    def __call__(self) -> Json:
        document, around = self._openapi(), [*self._of_middleware(), *vars(self._app)[DESCRIBE]]
        for (path, method), own in self._of_routes().items():
            if (operation := document.get("paths", {}).get(path, {}).get(method.lower())) and (own or around):
                for describe in *own, *around:
                    describe(method, operation)
                if _REFERENCE in str(operation):
                    document.setdefault("components", {}).setdefault("schemas", {})[_NAME] = copy.deepcopy(_PROBLEM)
        return document

    def _of_middleware(self) -> Iterator[Describe]:
        """Starlette makes its middleware only in the first call, and a script may want the document without one."""
        for added in self._app.user_middleware:
            if make := next((make for kind, make in OF_MIDDLEWARE.items() if added.cls is kind), None):
                yield make(added.kwargs)

    def _of_routes(self) -> dict[tuple[str, str], list[Describe]]:
        return {
            (route.path_format, method): [own for used in dependencies_of(route) if (own := getattr(used.call, DESCRIBE, None))]
            for route in with_included(self._app.routes)
            if getattr(route, "include_in_schema", False)
            for method in route.methods or ()
        }
