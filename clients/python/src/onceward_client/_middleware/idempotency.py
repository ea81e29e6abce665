"""Runs a handler once for each `Idempotency-Key`, and replays its response.

An adapter calls `claim`, reads the body, calls `begin`, runs the handler, and calls `finish` or `fail`.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from .._attempts import Held, acquire
from .._calls import Steps, Unavailable, Work, problem_of
from .._errors import Refused
from .._log import log
from .._multipart import Body
from .._nodes import Nodes
from .._transport.exchange import Response
from ..receipts._databases import transaction_of
from ..receipts._receipt import Found, Receipt
from ..receipts._sweeper import sweep_in_background
from ..receipts._transaction import Transaction
from . import cors
from .admission import ATTEMPT, state_of, waive
from .attempt import IN_PROGRESS, Attempt, ReceiptedAttempt
from .fingerprint import fingerprint_of
from .key_settings import IdempotencyOptions, KeySettings
from .messages import Headers, Reply, Request, invalid, name_of, problem, unavailable
from .options import check_names, is_function
from .stored import replay

SAFE_METHODS = ("GET", "HEAD", "OPTIONS", "TRACE")

INDETERMINATE = problem(
    409,
    "indeterminate",
    "an earlier request with this Idempotency-Key ended without an answer: it may or may not have been done, and a "
    "person must decide",
)
MISMATCH = problem(
    422, "fingerprint_mismatch", "Idempotency-Key is already used: it belongs to a request with another method, path or body"
)
INCOMPLETE = invalid("the body of the request is incomplete")
NO_ACCOUNT = problem(401, "unauthorized", "the request doesn't say who calls")
# What `_differences` returns if this layer finds no account. It is compared by identity.
_NOBODY = ["account"]


@dataclass(frozen=True)
class Claim:
    request: Request
    account: str
    key: str


class KeyHandler(KeySettings):
    """The idempotency logic of one middleware or decorator."""

    _sweeping_process = 0

    @classmethod
    def of(
        cls, nodes: Nodes, given: Mapping[str, Any], options: Mapping[str, Any], layer: cors.Layer | None = None
    ) -> KeyHandler:
        check_names(options, ["account", *IdempotencyOptions.__annotations__])
        if not callable(options.get("account")):
            raise TypeError("account must be a function that says whose request it is")
        if options.get("database") is not None:
            # A receipt keeps a second attempt out by itself, so a retry needn't wait long for a dead process.
            options = {"lease": 5.0, **options}
        return cls(nodes, layer, **options, given=given)

    def start_sweep(self) -> None:
        """Starts this process's sweep, unless only a request can name the database. The application must be serving."""
        if self._sweeping_process == os.getpid() or self.database is None or is_function(self.database):
            return
        # A session may need a context that only its own application has. Its first receipt then starts the sweep.
        with suppress(Exception):
            database = self.database if isinstance(self.database, str) else self.database.session_factory()
            sweep_in_background(self.nodes, transaction_of(database, self.nodes.is_async))
            self._sweeping_process = os.getpid()

    def claim(self, request: Request) -> Steps[Claim | Reply | None]:
        """Returns `None` for a request that the middleware leaves alone, or to a layer further outside."""
        # Until this layer lets the request go on, whatever ends it costs no quota: a reply, an error or a hang-up.
        waive(request)
        claim = yield from self._claim(request)
        if claim is None:
            waive(request, False)
        return (yield from self._for_client(claim, request)) if isinstance(claim, Reply) else claim

    def begin(self, claim: Claim, body: Body) -> Steps[Attempt | Reply]:
        """`body` may be cut off once it is larger than `max_body_bytes`."""
        attempt = yield from self._begin(claim, body)
        if isinstance(attempt, Reply):
            return (yield from self._for_client(attempt, claim.request))
        waive(claim.request, False)
        return attempt

    def _claim(self, request: Request) -> Steps[Claim | Reply | None]:
        outer, key = state_of(request).get(ATTEMPT), request.headers.get(self.key_header.lower())
        if request.method in SAFE_METHODS or (key is None and outer is None and not self.required):
            return None
        if self.when is not None and not (yield Work(partial(self.when, request))):
            return None
        if outer is not None and (key == outer.key or _has_key_of(outer, request)):
            return (yield from self._join(outer, request))
        # A sub-request without a key shares the attempt if it can, and else is a request of its own.
        if outer is not None and key is None and not (yield from self._differences(outer, request)):
            return None
        if key is None and not self.required:
            return None
        if key is None:
            advice = "send one that is new for each operation, and the same again with each retry"
            return invalid(f"Idempotency-Key is missing: {advice}")
        if _is_repeated(request, self.key_header.lower()):
            return invalid("the request has more than one Idempotency-Key")
        try:
            key = key.encode("latin-1").decode()
        except UnicodeError:
            return invalid("Idempotency-Key must be UTF-8")
        if request.headers.get("accept", "").startswith("text/event-stream"):
            return invalid("an Idempotency-Key can't be used with event streams")
        account = name_of((yield Work(partial(self.account, request))), "account")
        if account is None:
            return NO_ACCOUNT
        length = request.headers.get("content-length", "")
        if length.isdecimal() and int(length) > self.max_body_bytes:
            return self._too_large()
        return Claim(request, account, key)

    def _join(self, outer: Attempt, request: Request) -> Steps[Reply | None]:
        """Uses the attempt of a layer further outside. That layer handles the retries, so the two must agree."""
        differences = yield from self._differences(outer, request)
        if not differences:
            outer._requires_key |= bool(self.required) and _is_same(outer, request)
            return None
        # Before a sub-request, the handler may have done work.
        outer._is_disputed |= _is_same(outer, request)
        if differences is _NOBODY:
            return NO_ACCOUNT
        raise RuntimeError(
            f"{request.method} {request.path!r} is inside another idempotency layer, which differs in "
            f"{', '.join(differences)}: give the outer layer a `when` that leaves this route out"
        )

    def _differences(self, outer: Attempt, request: Request) -> Steps[list[str]]:
        own, others = self.compared(), outer._settings.compared()
        if differences := [name for name in own if own[name] != others[name]]:
            return differences
        account = name_of((yield Work(partial(self.account, request))), "account")
        return [] if account == outer.account else _NOBODY if account is None else ["account"]

    def _begin(self, claim: Claim, body: Body) -> Steps[Attempt | Reply]:
        request = claim.request
        if isinstance(body, bytes):
            if len(body) > self.max_body_bytes:
                return self._too_large()
            length = request.headers.get("content-length", "")
            if length.isdecimal() and len(body) < int(length):
                return INCOMPLETE
        fingerprint = yield from fingerprint_of(request, body, self.scope, self.fingerprint, self.warnings)
        begin = {
            "account": claim.account,
            "key": claim.key,
            "fingerprint": fingerprint,
            "lease_ms": int(self.lease * 1000),
            "ttl_ms": int(self.ttl * 1000),
            "on_lease_expiry": self.on_lease_expiry,
        }
        transaction = yield from self._transaction(request)
        receipt = None if transaction is None else Receipt(transaction, self.scope, begin)
        try:
            response = yield from acquire(self.nodes, begin, self.wait, self.nodes.deadline)
        except Unavailable as error:
            return _not_begun(error)
        if response.status_code == 200:
            return replay(response.json()["response"])
        if response.status_code != 201:
            return _refusal(response)
        held = Held(self.nodes, claim.account, claim.key, response.json()["token"], self.nodes.deadline)
        if receipt is None:
            return Attempt(held, self, request)
        try:
            found = yield from receipt.open(held)
        except Exception as error:
            return _not_begun(error)
        if found is Found.NOTHING:
            return ReceiptedAttempt(held, self, request, receipt)
        return replay(receipt.response) if found is Found.RESPONSE else MISMATCH if found is Found.OTHER_REQUEST else IN_PROGRESS

    def _transaction(self, request: Request) -> Steps[Transaction | None]:
        """The transaction for the request's receipt. It has not begun."""
        if self.database is None:
            return None
        database = (yield Work(partial(self.database, request))) if is_function(self.database) else self.database
        return transaction_of(database, self.nodes.is_async, is_in_request=True)

    def finish(self, attempt: Attempt, status: int, headers: Headers, body: bytes) -> Steps[Reply | None]:
        """Ends the attempt. With `None`, the client gets the handler's response, and no retry can get another one."""
        return (yield from self.prepare(attempt, status, headers, body)) or (yield from self.complete(attempt))

    def prepare(self, attempt: Attempt, status: int, headers: Headers, body: bytes) -> Steps[Reply | None]:
        """The part of `finish` that may come before the framework's commit. With a reply, the attempt has ended."""
        return self._readable(attempt, attempt._prepare(status, headers, body))

    def complete(self, attempt: Attempt) -> Steps[Reply | None]:
        return self._readable(attempt, attempt._complete())

    def fail(self, attempt: Attempt, error: BaseException | None = None) -> Steps[Reply | None]:
        """Ends the attempt of a handler that has failed. A reply stands in the place of the exception."""
        return self._readable(attempt, attempt._fail(error))

    def _readable(self, attempt: Attempt, steps: Steps[Reply | None]) -> Steps[Reply | None]:
        reply = yield from steps
        return (yield from self._for_client(reply, attempt._request)) if reply else None

    def _for_client(self, reply: Reply, request: Request) -> Steps[Reply]:
        """Adds the CORS headers, and gives an error the app's name for the key's header."""
        if ("idempotent-replayed", "true") not in reply.headers:
            reply = replace(reply, body=reply.body.replace(b"Idempotency-Key", self.key_header.encode()))
        return cors.readable(reply, request, self.layer)

    def _too_large(self) -> Reply:
        return problem(413, "too_large", f"with an Idempotency-Key, the body may have {self.max_body_bytes} bytes")


def _is_repeated(request: Request, name: str) -> bool:
    """Only ASGI shows the lines of a header. Other servers, and proxies, join them with commas."""
    parts = [part.strip() for part in request.headers[name].split(",")]
    if len(parts) == 1:
        return False
    scope = getattr(request.raw, "scope", request.raw)
    lines = scope.get("headers", ()) if isinstance(scope, dict) else ()
    return len(set(parts)) == 1 or sum(line[0].lower() == name.encode() for line in lines) > 1


def _has_key_of(outer: Attempt, request: Request) -> bool:
    header = outer._settings.key_header.lower()
    return request.headers.get(header) == outer._request.headers.get(header)


def _is_same(outer: Attempt, request: Request) -> bool:
    """Whether it is the attempt's own request, whose path middleware may have rewritten in place."""
    first = outer._request
    is_same_call = first.method == request.method and _has_key_of(outer, request)
    return is_same_call and (first.path == request.path or state_of(first) is state_of(request))


def _not_begun(error: Exception) -> Reply:
    log.error("an idempotency key can't be checked: %s", error)
    return unavailable("the Idempotency-Key can't be checked now")


def _refusal(response: Response) -> Reply:
    """Why a `begin` did not get the key."""
    body = problem_of(response)
    known = {"in_progress": IN_PROGRESS, "indeterminate": INDETERMINATE, "fingerprint_mismatch": MISMATCH}
    if reply := known.get(body.get("code", "")):
        return reply
    if any(wrong["field"] in ("key", "account") for wrong in body.get("errors", ())):
        return invalid("Idempotency-Key and account must each be 1 to 255 bytes without control characters")
    return _not_begun(Refused(response))
