"""Connections to the nodes, and steps that go on in the background.

A connection belongs to one process, and with asyncio to one event loop. Two processes that share a socket read each
other's responses. So a child of a fork opens its own connections. Within a process or a loop, all clients share them.
"""

from __future__ import annotations

import asyncio
import inspect
import os
import threading
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from functools import partial
from typing import Any, TypeVar

import httpx

from ._calls import Steps, take, take_async
from ._clock import monotonic
from ._httpx import library_of
from ._log import log
from ._tokens import InvalidToken, PathOption, Token, clean_token
from ._transport.exchange import Exchange, Outcome
from ._transport.failures import Cause, NoResponse
from ._transport.node import HEADERS, Node
from ._transport.queues import TaskQueues, ThreadQueues
from ._transport.routes import BATCH_ROUTES
from ._transport.senders import TaskSender, ThreadSender
from ._transport.sockets import SocketTransport
from ._transport.streams import StreamTransport
from ._transport.through_httpx import exchange_async_with, exchange_with
from ._transport.timeouts import within
from ._transport.tls import read_ca, tls_context

T = TypeVar("T")
Stop = Callable[[], object]


# The pool has no maximum, so that calls which wait on their node leave connections for the others.
POOL = httpx.Limits(max_connections=None, max_keepalive_connections=100)
CLOSED = "Cannot send a request, as the client has been closed."

_of_processes: dict[int, tuple[SocketTransport, ThreadQueues]] = {}
_of_loops: dict[tuple[int, asyncio.AbstractEventLoop], tuple[StreamTransport, TaskQueues]] = {}


class _Stopped(BaseException):
    """Ends the steps of a thread, as cancelling ends those of a task."""


class Route:
    """How the caller wants to reach the nodes."""

    def __init__(self, token: Token, transport: Any, proxy: str | None, ca: PathOption) -> None:
        if transport is not None and proxy is not None:
            raise ValueError("give either a transport or a proxy; a transport takes a proxy of its own")
        if transport is not None and ca is not None:
            raise ValueError("give either a transport or ca; a transport takes its CAs as verify")
        self.token, self.transport, self.proxy = token, transport, proxy
        self.ca = None if ca is None else read_ca(ca)
        self.is_direct = transport is None and proxy is None
        self.library = library_of(transport)

    def needs_httpx(self, exchange: Exchange) -> bool:
        return not self.is_direct or exchange.needs_httpx or monotonic() < exchange.node.redirects_until


class _Process:
    def __init__(self, route: Route, is_child: bool) -> None:
        self._route, self._is_child = route, is_child
        self._lock = threading.Lock()
        self._http: httpx.Client | None = None
        for parent in set(_of_processes) - {os.getpid()}:
            _of_processes.pop(parent, None)
        self._transport, self._queues = _of_processes.setdefault(os.getpid(), (SocketTransport(), ThreadQueues()))
        self._senders = {kind: ThreadSender(kind, self._transmit) for kind in BATCH_ROUTES}
        self._is_closed = False
        #: The threads that `close` waits for.
        self.threads: set[threading.Thread] = set()

    def send(self, exchange: Exchange) -> Outcome:
        if exchange.batch_route is not None:
            return self._senders[exchange.batch_route].send(exchange)
        return self._transmit(exchange) if exchange.is_probe else self._queues.send(exchange, self._transmit)

    def _transmit(self, exchange: Exchange) -> Outcome:
        if self._is_closed:
            raise RuntimeError(CLOSED)
        token = self._route.token
        try:
            exchange.token = token.current() if token.function is None else clean_token(token.function())
        except Exception as error:
            return _without_token(exchange, error)
        if not self._route.needs_httpx(exchange):
            return self._transport.exchange(exchange)
        return exchange_with(self._client(), exchange)

    def _client(self) -> httpx.Client:
        route = self._route
        with self._lock:
            if self._http is None:
                if route.transport is not None and self._is_child:
                    # This closes the child's copies of the parent's sockets. httpx's transports then open new ones.
                    route.transport.close()
                # With a transport, httpx ignores the proxies of the environment.
                own = route.transport or httpx.HTTPTransport(verify=tls_context(route.ca), limits=POOL, proxy=route.proxy)
                self._http = route.library.Client(headers=HEADERS, transport=own)
            return self._http

    def close(self, nodes: Iterable[Node]) -> None:
        self._is_closed = True
        for node in nodes:
            self._transport.pool.close(node.host)
        if self._http is not None or self._route.transport is not None:
            self._client().close()


class Connections:
    """For callers that block their thread."""

    def __init__(self, route: Route) -> None:
        self._route = route
        self._processes: dict[int, _Process] = {}

    def _process(self) -> _Process:
        # The process id also shows the forks that skip Python's hooks, such as uWSGI's.
        pid, processes = os.getpid(), self._processes
        if known := processes.get(pid):
            return known
        process = processes.setdefault(pid, _Process(self._route, is_child=any(other != pid for other in list(processes))))
        self._processes = {pid: process}
        return process

    def run(self, steps: Steps[T]) -> T:
        return take(steps, self._send)

    def _send(self, exchange: Exchange) -> Outcome:
        return self._process().send(exchange)

    def start(self, steps: Steps[Any], is_probe: bool = False) -> Stop:
        """Takes the steps in a thread. The function that this returns ends them at their next pause."""
        stopped, threads = threading.Event(), self._process().threads

        def sleep(seconds: float) -> None:
            if stopped.wait(seconds):
                raise _Stopped

        def run() -> None:
            try:
                take(steps, self._send, sleep)
            except _Stopped:
                pass
            except Exception as error:
                _log_failure(error, is_probe)
            finally:
                threads.discard(threading.current_thread())

        thread = threading.Thread(target=run, name="onceward", daemon=True)
        if not is_probe:
            threads.add(thread)
        thread.start()
        return stopped.set

    def close(self, nodes: Iterable[Node], timeout: float) -> None:
        """Waits up to `timeout` seconds for the steps in the background, except for probes."""
        end = monotonic() + timeout
        for thread in self._process().threads.copy():
            if thread.is_alive():
                thread.join(max(end - monotonic(), 0))
        self._process().close(nodes)


class _Loop:
    def __init__(self, route: Route, loop: asyncio.AbstractEventLoop) -> None:
        self._route = route
        self._http: httpx.AsyncClient | None = None
        _forget_closed(_of_loops)
        self._transport, self._queues = _of_loops.setdefault((os.getpid(), loop), (StreamTransport(), TaskQueues()))
        self._senders = {kind: TaskSender(kind, self._transmit, loop) for kind in BATCH_ROUTES}
        self._is_closed = False
        #: The tasks in the background, and whether each is a probe.
        self.tasks: dict[asyncio.Task[Any], bool] = {}

    def send(self, exchange: Exchange) -> Awaitable[Outcome]:
        if exchange.batch_route is not None:
            return self._senders[exchange.batch_route].send(exchange)
        return self._transmit(exchange) if exchange.is_probe else self._queues.send(exchange, self._transmit)

    def _transmit(self, exchange: Exchange) -> Coroutine[Any, Any, Outcome]:
        if self._is_closed:
            raise RuntimeError(CLOSED)
        token = self._route.token
        if token.function is not None:
            return self._exchange_with_token_of(token.function, exchange)
        exchange.token = token.current()
        return self._exchange(exchange)

    async def _exchange_with_token_of(self, function: Callable[[], object], exchange: Exchange) -> Outcome:
        try:
            if inspect.isawaitable(token := function()):
                token = await within(exchange.timeout, partial(_result_of, token), is_direct=False)
            exchange.token = clean_token(token)
        except Exception as error:
            return _without_token(exchange, error)
        return await self._exchange(exchange)

    def _exchange(self, exchange: Exchange) -> Coroutine[Any, Any, Outcome]:
        if not self._route.needs_httpx(exchange):
            return self._transport.exchange(exchange)
        return exchange_async_with(self._client(), exchange)

    def _client(self) -> httpx.AsyncClient:
        route = self._route
        if self._http is None:
            own = route.transport or httpx.AsyncHTTPTransport(verify=tls_context(route.ca), limits=POOL, proxy=route.proxy)
            self._http = route.library.AsyncClient(headers=HEADERS, transport=own)
        return self._http

    async def close(self, nodes: Iterable[Node]) -> None:
        self._is_closed = True
        for node in nodes:
            self._transport.pool.close(node.host)
        if self._http is not None or self._route.transport is not None:
            await self._client().aclose()
        # The loop closes the sockets in its next turn.
        await asyncio.sleep(0)


class AsyncConnections:
    """For asyncio."""

    def __init__(self, route: Route) -> None:
        self._route = route
        self._loops: dict[tuple[int, asyncio.AbstractEventLoop], _Loop] = {}
        #: These two are called in each event loop that begins to use the client.
        self.resume_backlog: Callable[[], object] = lambda: None
        self.on_new_loop: Callable[[], object] = lambda: None

    def enter_loop(self) -> None:
        self._loop()

    def _loop(self) -> _Loop:
        pid, loop = os.getpid(), asyncio.get_running_loop()
        if known := self._loops.get((pid, loop)):
            return known
        has_connections = isinstance(self._route.transport, self._route.library.AsyncHTTPTransport)
        if has_connections and any(other != pid for other, _ in self._loops.copy()):
            raise RuntimeError("this transport has connections of the parent process: make a client after the fork")
        _forget_closed(self._loops)
        new = self._loops.setdefault((pid, loop), _Loop(self._route, loop))
        self.resume_backlog()
        self.on_new_loop()
        return new

    def run(self, steps: Steps[T]) -> Coroutine[Any, Any, T]:
        return take_async(steps, self._send)

    def _send(self, exchange: Exchange) -> Awaitable[Outcome]:
        return self._loop().send(exchange)

    def start(self, steps: Steps[Any], is_probe: bool = False) -> Stop:
        """Takes the steps in a task. The function that this returns cancels it."""
        tasks = self._loop().tasks

        def ended(task: asyncio.Task[Any]) -> None:
            del tasks[task]
            if not task.cancelled() and (error := task.exception()):
                _log_failure(error, is_probe)

        task = asyncio.create_task(self.run(steps))
        tasks[task] = is_probe
        task.add_done_callback(ended)
        return task.cancel

    async def close(self, nodes: Iterable[Node], timeout: float) -> None:
        """Waits up to `timeout` seconds for the steps in the background, except for probes."""
        loop = self._loop()
        for task, is_probe in loop.tasks.items():
            if is_probe:
                task.cancel()
        if loop.tasks:
            await asyncio.wait(list(loop.tasks), timeout=timeout)
        await loop.close(nodes)


async def _result_of(awaitable: Awaitable[T], _progress: object) -> T:
    return await awaitable


def _without_token(exchange: Exchange, error: Exception) -> NoResponse:
    # The text of the function's own error may have the token in it.
    why = f"has returned no token: {error}" if isinstance(error, InvalidToken) else f"has failed with {type(error).__name__}"
    return NoResponse(Cause.OWN, f"{exchange.node.name}: the function of the option token {why}", was_sent=False)


def _forget_closed(loops: dict[tuple[int, asyncio.AbstractEventLoop], Any]) -> None:
    for pid, loop in loops.copy():
        # The parent's connections are kept untouched. Closing one would remove it from the parent's event loop, too.
        if pid == os.getpid() and loop.is_closed():
            loops.pop((pid, loop), None)


def _log_failure(error: BaseException, is_probe: bool) -> None:
    if is_probe:
        log.debug("the probe of a silent node has ended: %r", error)
    else:
        log.error("an idempotency key may stay open: %r", error)
