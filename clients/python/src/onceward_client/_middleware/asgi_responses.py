"""Follows the response of an ASGI application, to end its admission or its attempt at the right moment."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Coroutine
from contextlib import asynccontextmanager, suppress
from typing import Any

from .._attempts import BODY_BYTES_MAX
from .._commits import Commits
from .._log import log
from .._nodes import Nodes
from .admission import ATTEMPT, HANDLING, Admission
from .asgi_cleanup import AfterResponse, check_cleanup, response_of_caller
from .asgi_messages import Message, Receive, Scope, Send, own_state, raw, remove_bypasses, send_reply, text
from .attempt import Attempt
from .hang_ups import Stream, wait_for_failure
from .idempotency import KeyHandler
from .limit_headers import NAMES, merged
from .messages import Headers, Reply

_HEADS = ("http.response.start", "websocket.accept", "websocket.http.response.start")
_BODIES = ("http.response.body", "websocket.http.response.body")
_LIMIT_HEADERS = {name.encode() for name in NAMES}

# An event loop keeps only weak references to its tasks.
_tasks: set[asyncio.Task[None]] = set()


def with_headers(send: Send, of_limit: Headers) -> Send:
    """Adds the headers of a limit to the response."""

    def send_with_headers(message: Message) -> Awaitable[None]:
        if message["type"] in _HEADS:
            headers = list(message.get("headers") or ())
            for name, _ in headers:
                if name.lower() in _LIMIT_HEADERS:
                    headers = raw(merged(message.get("status", 101), text(headers), of_limit))
                    break
            else:
                headers += raw(of_limit)
            message = {**message, "headers": headers}
        return send(message)

    return send_with_headers if of_limit else send


@asynccontextmanager
async def leased(nodes: Nodes, admission: Admission, scope: Scope, send: Send) -> AsyncIterator[Send]:
    """Gives the application a `send` that ends the admission before the last bytes leave, or else ends it with the block."""
    run, has_head, stream = nodes.run, False, None

    async def send_watched(message: Message) -> None:
        nonlocal has_head, stream
        kind, is_last = message["type"], False
        if kind in _HEADS:
            admission.start(scope.get("method", "GET"), message.get("status", 101), text(message.get("headers") or ()))
            has_head, is_last = True, admission.is_completed_by(b"")
            if admission.lacks_cost:
                stream = Stream(response_of_caller())
        elif kind in _BODIES:
            if admission.is_open:
                await wait_for_failure(message)
            is_last = admission.is_completed_by(message.get("body", b"")) or not message.get("more_body")
        elif kind == "websocket.close":
            is_last = True
            if not has_head:
                # The server refuses the handshake with this status.
                admission.start("GET", 403, [])
        if is_last and admission.is_open:
            await run(admission.end())
        try:
            await send(message)
        except OSError:
            admission.has_left = True
            raise

    if admission.needs_body:
        remove_bypasses(scope)
    try:
        try:
            yield send_watched
        finally:
            if stream is not None and admission.lacks_cost and not (admission.handling and admission.handling.task):
                await stream.close()
    except Exception:
        await run(admission.fail())
        raise
    finally:
        if (task := admission.handling and admission.handling.task) and not task.done():
            task.add_done_callback(lambda _: nodes.start(admission.end()))
        else:
            await run(admission.end())


@asynccontextmanager
async def attempted(
    key_handler: KeyHandler, attempt: Attempt, scope: Scope, body: bytes | None, receive: Receive, send: Send
) -> AsyncIterator[HeldResponse]:
    """Gives the application a `receive` that begins with `body`, and a `send` that stores its response."""
    run = key_handler.nodes.run
    scope[ATTEMPT] = own_state(scope)[ATTEMPT] = attempt
    # A retry may come from a client that reads no compressed responses.
    others = [header for header in scope["headers"] if header[0] != b"accept-encoding"]
    scope["headers"] = [*others, (b"accept-encoding", b"identity")]
    remove_bypasses(scope)
    with attempt:
        held = HeldResponse(key_handler, attempt, body, receive, send)
        if key_handler.database is None:
            held.commits.watch()
        try:
            yield held
            await held.finish()
        except BaseException as error:
            if attempt._is_committed() or (held.errors_of_tasks and held.lets_errors_pass):
                await held.finish()
            if (reply := await run(key_handler.fail(attempt, error))) is None or held.is_sent:
                raise
            await send_reply(send, reply)
        finally:
            held.ended.set()
        # An application that returns without a response has failed, too.
        await run(key_handler.fail(attempt))
    if held.errors_of_tasks:
        raise held.errors_of_tasks[0]


async def to_its_end(handling: Coroutine[Any, Any, None], scope: Scope) -> None:
    """Some servers cancel the application when the client hangs up. The handling goes on in a task."""
    task = asyncio.create_task(handling)
    _tasks.add(task)
    task.add_done_callback(_tasks.discard)
    try:
        await asyncio.shield(task)
    except asyncio.CancelledError:
        task.add_done_callback(_log_failure)
        if shared := scope.get(HANDLING):
            shared.task = task
        raise


def _log_failure(task: asyncio.Task[None]) -> None:
    if not task.cancelled() and (error := task.exception()):
        log.error("a handler failed after its client had left", exc_info=error)


class HeldResponse:
    """Holds a response back until it is stored. Until then, the application does not learn that the client has left.

    It is stored after the application's clean-up, which may commit. If background tasks or a long stream come before that, the
    client gets it first.
    """

    def __init__(self, key_handler: KeyHandler, attempt: Attempt, body: bytes | None, receive: Receive, send: Send) -> None:
        self._run, self._key_handler, self._attempt = key_handler.nodes.run, key_handler, attempt
        self._request_body, self._receive, self._send = body, receive, send
        self._last: Message | None = None
        self._start: Message = {}
        self._body = bytearray()
        self._finished = asyncio.Event()
        self._is_replaced = False
        self.errors_of_tasks: list[BaseException] = []
        self.ended = asyncio.Event()
        self.commits, self.lets_errors_pass = Commits(), False

    @property
    def is_sent(self) -> bool:
        return self._finished.is_set()

    async def receive(self) -> Message:
        body, self._request_body = self._request_body, None
        if body is not None:
            return {"type": "http.request", "body": body, "more_body": False}
        await self._finished.wait()
        return await self._receive()

    async def send(self, message: Message) -> None:
        if self._is_replaced:
            return
        if self._finished.is_set() or message["type"] not in ("http.response.start", "http.response.body"):
            return await self._send(message)
        if message["type"] == "http.response.start":
            check_cleanup(self._attempt._request.raw)
            self._start = {**message, "headers": list(message.get("headers", ()))}
            return
        self._body += message.get("body", b"")
        if message.get("more_body") and len(self._body) <= BODY_BYTES_MAX:
            return
        self._last, status = message, self._start["status"]
        after = AfterResponse(self._attempt._request.raw, message)
        after.pass_fence(self._attempt._leave_fence)
        if not await self._waits_for(after, status):
            return await self.finish()
        self._attempt._wait_with(status, text(self._start["headers"]), bytes(self._body))
        if after.is_long:
            self.lets_errors_pass = self.commits.are_complete()
            after.catch_errors(self.errors_of_tasks, self.ended, self.lets_errors_pass)
            await self._pass_on(message, None)

    async def _waits_for(self, after: AfterResponse, status: int) -> bool:
        """Whether the attempt ends only when the application returns."""
        has_receipt = self._key_handler.database is not None
        is_open_ended = after.is_long or not after.is_known
        if is_open_ended and not (has_receipt or after.has_dependencies):
            return False
        return bool(await self._run(self._attempt._end_work(status, is_open_ended)))

    async def finish(self) -> None:
        """Stores and sends the response, if one waits."""
        message, self._last, body = self._last, None, bytes(self._body)
        if message is None:
            return
        status, headers = self._start["status"], text(self._start["headers"])
        reply = await self._run(self._key_handler.finish(self._attempt, status, headers, body))
        if not self.is_sent:
            await self._pass_on(message, reply)

    async def _pass_on(self, last: Message, reply: Reply | None) -> None:
        self._is_replaced = reply is not None
        # Sending to a client that has left must not stop the handler's background tasks.
        with suppress(OSError):
            if reply is not None:
                await send_reply(self._send, reply)
            else:
                await self._send(self._start)
                await self._send({**last, "body": bytes(self._body)})
        self._finished.set()
