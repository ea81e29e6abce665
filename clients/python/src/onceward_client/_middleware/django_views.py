"""Turns what a decorated view returns or raises into the response that its framework would send."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import partial, wraps
from typing import Any

from asgiref.sync import async_to_sync, iscoroutinefunction, sync_to_async
from django.core.exceptions import BadRequest, PermissionDenied, SuspiciousOperation
from django.core.handlers.exception import response_for_exception
from django.db import connections, transaction
from django.http import Http404, HttpRequest, HttpResponseBase

from .._calls import Steps, Work
from .._internals import check_internals
from .._nodes import Nodes
from .admission import ATTEMPT, note_exception
from .callers import variable_of_caller, variables_of_callers

_NINJA = "ninja.operation"
_WITHOUT_QUERIES = ("onceward_client.", "contextlib", "django.views.decorators", "django.contrib.auth.decorators")
_HAS_RAISED = "_onceward_has_raised"


def wrapped(view: Callable[..., Any], wrapper: Callable[..., Any]) -> Callable[..., Any]:
    wrapper = wraps(view)(wrapper)
    check_internals("contextlib")
    if _NINJA in sys.modules:
        check_internals("ninja")
        # Ninja would look for the names in annotations in the wrapper's module.
        with suppress(Exception):
            vars(wrapper)["__signature__"] = inspect.signature(view, eval_str=True)
    return wrapper


def responder() -> Callable[[Nodes, Any, Callable[[], Any]], Steps[Any]]:
    """Returns the function for the framework that is calling the view."""
    draft = variable_of_caller(_NINJA, "temporal_response") if _NINJA in sys.modules else None
    return _respond if draft is None else partial(_respond_in_ninja, variable_of_caller(_NINJA, "self"), draft)


def roll_back_decorators(request: Any) -> None:
    """An `@atomic` above our decorator gets a response in the place of the view's exception."""
    state = vars(getattr(request, "_request", request))
    if state.get(_HAS_RAISED) and not getattr(state.get(ATTEMPT), "_is_kept", False):
        is_ninja = variable_of_caller(_NINJA, "temporal_response") is not None

        def within(module: str) -> bool:
            # The queries of a decorator between the two would fail.
            return module != _NINJA if is_ninja else module.startswith(_WITHOUT_QUERIES)

        for block in variables_of_callers("contextlib", "self", within):
            if isinstance(block, transaction.Atomic):
                transaction.set_rollback(True, block.using)


def _note_exception(request: Any) -> None:
    note_exception(state := vars(getattr(request, "_request", request)))
    state[_HAS_RAISED] = True


def _respond_in_ninja(operation: Any, draft: HttpResponseBase, _: Nodes, request: Any, view: Callable[[], Any]) -> Steps[Any]:
    try:
        return operation._result_to_response(request, (yield Work(view)), draft)
    except Exception as error:
        _note_exception(request)
        return operation.api.on_exception(request, error)


def _respond(nodes: Nodes, request: Any, view: Callable[[], Any]) -> Steps[Any]:
    """The response of a view as its client would get it, also if an exception stands for it."""
    api_view = None if isinstance(request, HttpRequest) else request.parser_context.get("view")
    try:
        response = yield Work(view)
    except Exception as error:
        _note_exception(request)
        if api_view is not None:
            response = api_view.handle_exception(error)
        elif isinstance(error, Http404 | PermissionDenied | BadRequest | SuspiciousOperation):
            response = yield Work(partial(in_mode(nodes, _error_response), request, error))
        else:
            raise
    if api_view is not None:
        response = api_view.finalize_response(request, response)
    return response


def _error_response(request: HttpRequest, error: Exception) -> HttpResponseBase:
    # With ATOMIC_REQUESTS, the exception would have rolled the view's changes back.
    for connection in connections.all(initialized_only=True):
        if connection.settings_dict["ATOMIC_REQUESTS"] and connection.in_atomic_block:
            connection.set_rollback(True)
    return response_for_exception(request, error)


def in_mode(nodes: Nodes, function: Callable[..., Any]) -> Callable[..., Any]:
    """A plain function may use the database, as `request.user` does. So it never runs on the event loop."""
    if nodes.is_async:
        return function if iscoroutinefunction(function) else sync_to_async(function)
    return async_to_sync(function) if iscoroutinefunction(function) else function
