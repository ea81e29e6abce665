"""Follows the response of an ASGI application, to end its admission or its attempt at the right moment."""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterator, Awaitable, Coroutine
from contextlib import asynccontextmanager, suppress
from typing import Any

from .._attempts import BODY_BYTES_MAX
from .._log import log
from .._nodes import Nodes
from ..receipts._commits import current_commits, watch_commits
from .admission import ATTEMPT, HANDLING, Admission
from .asgi_messages import Message, Receive, Scope, Send, own_state, raw, remove_bypasses, send_reply, text
from .asgi_startup import is_starlette
from .attempt import Attempt
from .hang_ups import wait_for_clean_up
from .idempotency import KeyHandler
from .limit_headers import NAMES, merged
from .messages import Headers, Reply
from .starlette_hooks import Task, close_streams, follower, running, streams

_HEADS = ("http.response.start", "websocket.accept", "websocket.http.response.start")
_BODIES = ("http.response.body", "websocket.http.response.body")
_LIMIT_HEADERS = {name.encode() for name in NAMES}

_DELAYED = (
    "%s %r responds only after its background tasks, because it has events and a dependency may yet commit: "
    "publish them with `transaction`, or give the key a `database`"
)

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


async def refuse_handshake(scope: Scope, send: Send, reply: Reply) -> None:
    """Refuses a WebSocket. A server that can't send a response to its handshake sends 403."""
    if "websocket.http.response" in (scope.get("extensions") or ()):
        await send_reply(send, reply, "websocket.http")
    else:
        await send({"type": "websocket.close", "code": 1013})


@asynccontextmanager
async def leased(nodes: Nodes, admission: Admission, scope: Scope, send: Send) -> AsyncIterator[Send]:
    """Gives the application a `send` that ends the admission before the last bytes leave, or else ends it with the block."""
    run, has_head, has_bytes, is_empty = nodes.run, False, False, False
    ending: asyncio.Future[None] | None = None

    async def send_watched(message: Message) -> None:
        nonlocal has_head, has_bytes, is_empty, ending
        kind, is_last = message["type"], False
        if kind in _HEADS:
            admission.start(scope.get("method", "GET"), message.get("status", 101), text(message.get("headers") or ()))
            has_head, is_last = True, admission.is_completed_by(b"")
        elif kind in _BODIES:
            has_bytes |= bool(body := message.get("body", b""))
            is_last = admission.is_completed_by(body)
            if not (is_last or message.get("more_body")):
                # Middleware and FastAPI's server-sent events also end a stream properly if it has failed or lost its client.
                is_empty = not (has_bytes or admission.has_left) and (admission.lacks_cost or not admission.slots)
                is_last = not (is_empty or (admission.has_left and admission.lacks_cost))
        elif kind == "websocket.close":
            is_last = True
            if not has_head:
                # The server refuses the handshake with this status.
                admission.start("GET", 403, [])
        if is_last and admission.is_open:
            # A hang-up or a failed stream may cancel this call.
            await asyncio.shield(ending := asyncio.ensure_future(run(admission.end())))
        try:
            await send(message)
        except OSError:
            admission.has_left = True
            raise

    if admission.needs_body:
        remove_bypasses(scope)
    outer = streams.get()
    made = [] if outer is None else outer
    if admission.reserves:
        streams.set(made)
    try:
        try:
            yield send_watched
        finally:
            streams.set(outer)
            # A server also reports a disconnect once the response is complete.
            admission.has_left &= not is_empty
            if admission.lacks_cost and not (is_empty or (admission.handling and admission.handling.task)):
                await close_streams(made)
                await wait_for_clean_up(admission)
    except Exception:
        await run(admission.fail())
        raise
    finally:
        if (task := admission.handling and admission.handling.task) and not task.done():
            task.add_done_callback(lambda _: nodes.start(admission.end()))
        else:
            await (asyncio.shield(ending) if ending else run(admission.end()))


@asynccontextmanager
async def attempted(
    key_handler: KeyHandler, attempt: Attempt, scope: Scope, body: bytes | None, receive: Receive, send: Send
) -> AsyncIterator[HeldResponse]:
    """Gives the application a `receive` that begins with `body`, and a `send` that stores its response."""
    run = key_handler.nodes.run
    scope[ATTEMPT] = own_state(scope)[ATTEMPT] = attempt
    # A retry may come from a client that reads no compressed responses.
    others = [header for header in scope["headers"] if header[0] != b"accept-encoding"]
    # Starlette's request may have this list already.
    headers = scope["headers"] = scope["headers"] if isinstance(scope["headers"], list) else []
    headers[:] = [*others, (b"accept-encoding", b"identity")]
    remove_bypasses(scope)
    with attempt:
        held = HeldResponse(key_handler, attempt, body, receive, send)
        follower.set(held)
        try:
            yield held
            await held.finish()
        except BaseException as error:
            if attempt._is_committed() or held.is_committed_by_task:
                await held.finish()
            if (reply := await run(key_handler.fail(attempt, error))) is None or held.is_sent:
                raise
            await send_reply(send, reply)
        finally:
            held.ended.set()
        # An application that returns without a response has failed, too.
        await run(key_handler.fail(attempt))
    if held.error_of_task:
        raise held.error_of_task


async def to_its_end(handling: Coroutine[Any, Any, None], scope: Scope) -> None:
    """Some servers cancel the application when the client hangs up. The handling goes on in a task."""

    async def handle() -> None:
        watch_commits()
        await handling

    task = asyncio.create_task(handle())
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

    It is stored after the application's clean-up, which may commit. But the client can't wait for background tasks or a long
    stream. Then it is stored at once, unless a transaction may be open. If one may be, the client gets the response first,
    unless it has events: no client has a whole response whose events a kill could lose.
    """

    def __init__(self, key_handler: KeyHandler, attempt: Attempt, body: bytes | None, receive: Receive, send: Send) -> None:
        self._run, self._key_handler, self._attempt = key_handler.nodes.run, key_handler, attempt
        self._request_body, self._receive, self._send = body, receive, send
        #: The last message of a response that is not stored yet.
        self._last: Message | None = None
        #: The messages that complete a long stream, while they wait for the same.
        self._end: list[Message] = []
        self._bytes_left = math.inf
        self._start: Message = {}
        self._body = bytearray()
        self._finished, self._storing, self._looking = asyncio.Event(), asyncio.Lock(), asyncio.Lock()
        self._is_replaced = False
        self._commits = current_commits()
        # A commit before the attempt, as of the authentication, says nothing about the handler's work.
        self._commits.has_committed = self._commits.has_written = False
        #: Whether dependencies may get the error of a task. Until the handler's work is committed, they would roll that back.
        self._lets_errors_pass = True
        #: Whether the response waits for a transaction of SQLAlchemy, which a task may commit.
        self._waits_for_session = False
        self._has_asked = self._has_transaction = False
        #: Whether the response is known to come from Starlette, which returns right after its clean-up and its tasks.
        self.is_of_starlette = False
        self.has_tasks = self.is_committed_by_task = False
        self.error_of_task: BaseException | None = None
        self.ended = asyncio.Event()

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
        if self.is_sent and message["type"] == "http.response.body":
            return await self._send_body(message)
        if self.is_sent or message["type"] not in ("http.response.start", "http.response.body"):
            return await self._send(message)
        if message["type"] == "http.response.start":
            # A dependency that exits before the response may have replaced the handler's success.
            if self._commits.has_failed_exit:
                self._attempt._drop_messages("has failed in its clean-up")
            self._start = {**message, "headers": list(message.get("headers", ()))}
            length = dict(text(self._start["headers"])).get("content-length", "")
            self._bytes_left = int(length) if length.isdecimal() else math.inf
            return
        self._body += message.get("body", b"")
        if message.get("more_body") and len(self._body) <= BODY_BYTES_MAX:
            return
        self._last = message
        returns_soon = self.is_of_starlette or is_starlette(self._attempt._request.raw.get("app"))
        await self._respond(message, can_wait=returns_soon and not (self.has_tasks or message.get("more_body")))

    async def _respond(self, last: Message, can_wait: bool) -> None:
        """Stores the response, or leaves that to the application's return."""
        attempt, status = self._attempt, self._start["status"]
        waits = await self._run(attempt._end_work(status, has_tasks=not can_wait))
        self._lets_errors_pass = not waits
        if self._key_handler.database is not None:
            # Once the key is freed, its fence would keep the dependencies from the database.
            if can_wait and attempt._is_freed_by(status):
                return
            attempt._leave_fence()
        elif waits and not can_wait:
            if last.get("more_body"):
                # The stream may yet write, and may keep its connection too busy for a question.
                waits = bool(self._commits.yielded) or self._commits.has_writes()
            else:
                await self._look_for_transactions()
                waits = self._has_transaction
            self._lets_errors_pass = self._commits.has_committed and not waits
        if not waits:
            return await self.finish()
        attempt._wait_with(status, text(self._start["headers"]), bytes(self._body))
        if not can_wait and (last.get("more_body") or not self._must_be_stored_first()):
            await self._pass_on(last, None)

    def _must_be_stored_first(self) -> bool:
        """Whether the client has to wait for the tasks."""
        if not self._has_unstored_events():
            return False
        request = self._attempt._request
        self._key_handler.warnings.once(_DELAYED, request.method, request.path, subject=request.path)
        return True

    def _has_unstored_events(self) -> bool:
        return self._last is not None and self._key_handler.database is None and bool(self._attempt._messages)

    async def _send_body(self, message: Message) -> None:
        """The end of a long stream with events is treated like a short response."""
        self._bytes_left -= len(message.get("body", b""))
        is_stream = self._last is not None and self._last.get("more_body")
        is_end = self._bytes_left <= 0 or not message.get("more_body")
        if not (is_stream and is_end and self._has_unstored_events()):
            return await self._send(message)
        self._end.append(message)
        if self.has_tasks and not message.get("more_body"):
            await self._look_for_transactions()
            if not (self._has_transaction and self._must_be_stored_first()):
                await self.finish()

    async def _send_end(self) -> None:
        with suppress(OSError):
            while self._end:
                await self._send(self._end.pop(0))

    async def _look_for_transactions(self) -> None:
        """One that was open when a task began still counts later, because it may have been rolled back since."""
        async with self._looking:
            # After the first time, a task or a dependency may be using the connections.
            if not self._has_asked:
                self._has_asked = True
                await self._commits.ask()
            self._waits_for_session |= self._commits.has_writes()
            self._has_transaction |= self._commits.is_open()

    async def run_task(self, task: Task) -> None:
        """Runs a background task. One that comes before the response belongs to a sub-request, or middleware holds that back."""
        if self._last is None and not self.is_sent and self._key_handler.database is None:
            await self._look_for_transactions()
        if not self._start:
            return await task()
        if self._last is not None and not self.is_sent:
            # The task was made before the attempt.
            self.has_tasks = True
            await self._respond(self._last, can_wait=False)
        self._attempt._leave_fence()
        if self._lets_errors_pass:
            await task()
        elif self.error_of_task is None:
            await self._run_before_commit(task)

    async def _run_before_commit(self, task: Task) -> None:
        loop, own = asyncio.get_running_loop(), asyncio.current_task()

        def store() -> None:
            self.is_committed_by_task, self._commits.on_last_commit = True, None
            asyncio.run_coroutine_threadsafe(self.finish(), loop)

        running[own], token = self.ended, follower.set(None)
        # A task may commit the request's session, and go on for long.
        self._commits.on_last_commit = store if self._last is not None and self._waits_for_session else None
        self._commits.has_committed = False
        try:
            await task()
            # A connection has no event after its commit.
            if self._commits.on_last_commit and self._commits.has_committed and not self._commits.is_open():
                store()
        except (Exception, asyncio.CancelledError) as error:
            self.error_of_task = error
        finally:
            self._commits.on_last_commit = None
            follower.reset(token)
            running.pop(own, None)

    async def finish(self) -> None:
        """Stores and sends the response, if one waits."""
        async with self._storing:
            message, self._last, body = self._last, None, bytes(self._body)
            if message is None:
                return
            status, headers = self._start["status"], text(self._start["headers"])
            reply = await self._run(self._key_handler.finish(self._attempt, status, headers, body))
            if not self.is_sent:
                await self._pass_on(message, reply)
            elif reply is None:
                await self._send_end()

    async def _pass_on(self, last: Message, reply: Reply | None) -> None:
        self._is_replaced = reply is not None
        # Sending to a client that has left must not stop the handler's background tasks.
        with suppress(OSError):
            if reply is not None:
                await send_reply(self._send, reply)
            else:
                await self._send(self._start)
                await self._send_body({**last, "body": bytes(self._body)})
        self._finished.set()
