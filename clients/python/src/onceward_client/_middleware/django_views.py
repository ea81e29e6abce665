"""Turns what a decorated view of Django or REST framework returns or raises into the response that would be sent."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from asgiref.sync import async_to_sync, iscoroutinefunction, sync_to_async
from django.core.exceptions import BadRequest, PermissionDenied, RequestDataTooBig, SuspiciousOperation
from django.core.handlers.exception import response_for_exception
from django.db import connections, transaction
from django.http import Http404, HttpRequest, HttpResponseBase

from .._calls import Steps, Work
from .._nodes import Nodes
from ..receipts._django import is_only_in_receipt
from ..receipts._django_blocks import is_to_commit
from .admission import ATTEMPT, note_exception
from .django_messages import django_request

# While a decorator runs, the request has the view's exception under this name.
_ERROR = "_onceward_error"
_NO_RESPONSE = (
    "a view with Onceward's decorators must return a response, not a {}. In Django Ninja, put them right below the decorator "
    "of the route, and import ninja before they run"
)


def respond(nodes: Nodes, request: Any, view: Callable[[], Any]) -> Steps[HttpResponseBase]:
    """The response of a view as its client would get it, also if an exception stands for it."""
    api_view = None if isinstance(request, HttpRequest) else request.parser_context.get("view")
    try:
        response = yield Work(view)
    except Exception as error:
        note_exception(state := vars(django_request(request)))
        if api_view is not None:
            try:
                response = api_view.handle_exception(error)
            except RequestDataTooBig:
                # REST framework leaves this error of its parsers to Django, which responds with 400.
                response = yield Work(partial(in_mode(nodes, _error_response), django_request(request), error))
        elif isinstance(error, Http404 | PermissionDenied | BadRequest | SuspiciousOperation):
            response = yield Work(partial(in_mode(nodes, _error_response), request, error))
        else:
            raise
        if not (nodes.is_async or getattr(state.get(ATTEMPT), "_is_kept", False)):
            state[_ERROR] = error
    if api_view is not None:
        response = api_view.finalize_response(request, response)
    if not isinstance(response, HttpResponseBase):
        raise TypeError(_NO_RESPONSE.format(type(response).__name__))
    return response


def has_raised(request: Any) -> bool:
    """Whether `raise_in_block` may raise."""
    return _ERROR in vars(django_request(request))


def raise_in_block(request: Any) -> None:
    """Raises the view's exception again if a transaction is open: an `@atomic` above our decorator would commit a response."""
    if (error := vars(django_request(request)).pop(_ERROR, None)) is not None:
        aliases = (connection.alias for connection in connections.all(initialized_only=True))
        if any(is_to_commit(alias) and not is_only_in_receipt(alias) for alias in aliases):
            raise error


def _error_response(request: HttpRequest, error: Exception) -> HttpResponseBase:
    # With ATOMIC_REQUESTS, the exception would have rolled the view's changes back.
    for connection in connections.all(initialized_only=True):
        if connection.settings_dict["ATOMIC_REQUESTS"] and is_to_commit(connection.alias):
            transaction.set_rollback(True, connection.alias)
    return response_for_exception(request, error)


def in_mode(nodes: Nodes, function: Callable[..., Any]) -> Callable[..., Any]:
    """A plain function may use the database, as `request.user` does. So it never runs on the event loop."""
    if nodes.is_async:
        return function if iscoroutinefunction(function) else sync_to_async(function)
    return async_to_sync(function) if iscoroutinefunction(function) else function
