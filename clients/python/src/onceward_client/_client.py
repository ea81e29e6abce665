"""The calls of Onceward's API that most services need."""

from __future__ import annotations

import uuid
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from datetime import date
from functools import partial
from typing import Any
from urllib.parse import quote

import httpx

from ._attempts import RENEW_MAX
from ._billing import ChargedPeriod, add_credits, history
from ._calls import Steps
from ._charges import check
from ._clock import monotonic
from ._connections import AsyncConnections, Connections, Route
from ._errors import Refused
from ._fail_open import OnFailOpen
from ._httpx import AsyncTransport, Transport
from ._leases import Reservation, reserve
from ._limits import Decision, Limit, Limits, decide, lease_call
from ._messages import with_application
from ._middleware.client_address import client_address
from ._nodes import Call, Nodes, as_name, requested_wait
from ._once import Errors, Outcome
from ._plain_json import plain_json
from ._plans import Usage, assign, usage
from ._proxies import ProxiesOption
from ._tokens import AsyncTokenOption, PathOption, Token, TokenOption
from ._webhooks import Headers, handle_webhook
from .receipts._databases import database_of
from .receipts._once import once
from .receipts._publish import publish
from .receipts._sweep import Swept, sweep, unsent_age
from .receipts._sweeper import finish_sweeping, follow_loops, sweep_in_background

# A transaction that turns out to be `None` must not let its event leave by itself.
_NO_TRANSACTION = object()


class _Calls:
    """The steps of each call. Whoever takes them may block a thread or not."""

    _nodes: Nodes

    def client_address(self, request: Any) -> str:
        """Returns the key that a limit uses by default: the client's address, as the option `proxies` resolves it.

        `request` is what a `key` function gets. Raises `UnknownAddress`, for which the limit responds with 503.
        """
        return client_address(request, self._nodes.proxies)

    def _finish(self) -> Steps[float]:
        """Returns what is left of the client's deadline."""
        left = yield from finish_sweeping(self._nodes)
        end = monotonic() + left
        yield from self._nodes.backlog.finish(end)
        return max(end - monotonic(), 0.0)

    def _publish(self, app: str, event_type: str, payload: Any, event_id: str | None, transaction: Any) -> Steps[str]:
        if transaction is not _NO_TRANSACTION:
            return (yield from publish(self._nodes, app, event_type, payload, event_id, transaction))
        message = {"eventType": event_type, "eventId": as_name(event_id) or uuid.uuid4().hex, "payload": plain_json(payload)}
        (message,) = with_application(as_name(app), [message])
        answer = yield from self._nodes.request(Call("POST", f"/api/v1/app/{quote(as_name(app), safe='')}/msg", message, (app,)))
        if answer.status_code != 202:
            raise Refused(answer)
        return str(answer.json()["id"])

    def _put_policy(self, name: str, policy: dict[str, Any]) -> Steps[None]:
        answer = yield from self._nodes.request(Call("PUT", f"/v1/policies/{quote(name, safe='')}", policy))
        if answer.status_code not in (200, 201, 202):
            raise Refused(answer)

    def _request(self, method: str, path: str, body: Any) -> Steps[httpx.Response]:
        call = Call(method, path, body, wait=requested_wait(path, body))
        call.needs_httpx = True
        return (yield from self._nodes.request(call)).httpx_response


class Onceward(_Calls):
    """A cluster. One object can serve all threads of a process, and the children that it forks."""

    def __init__(
        self,
        nodes: Sequence[str],
        token: TokenOption = None,
        *,
        token_file: PathOption = None,
        ca: PathOption = None,
        deadline: float = 5.0,
        transport: Transport | None = None,
        proxy: str | None = None,
        proxies: ProxiesOption = None,
        on_fail_open: OnFailOpen | None = None,
        database: Any = None,
    ) -> None:
        route = Route(Token(token, token_file, is_async=False), transport, proxy, ca)
        self._connections = Connections(route)
        self._nodes = Nodes(nodes, route, deadline, self._connections, is_async=False, on_fail_open=on_fail_open, proxies=proxies)
        if database is not None:
            sweep_in_background(self._nodes, database_of(database, is_async=False), is_early=True)

    def close(self) -> None:
        """First sends the committed events and the unconfirmed results, for at most `deadline` seconds. Logs what is left."""
        self._connections.close(self._nodes.all, self._connections.run(self._finish()))

    def __enter__(self) -> Onceward:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def check(self, policy: str, key: str, cost: int = 1, *, request_id: str | None = None, plan: str | None = None) -> Decision:
        """Asks whether a request may pass. `policy` is the name of a stored policy, or a rate like `100/min`.

        A quota counts it once, however often it is retried. A rate may count it twice after a lost response, unless it has a
        `request_id`. Such a check is never answered from memory.
        """
        return self.check_all([Limit(policy, key, cost, plan)], request_id=request_id)

    def check_all(self, limits: Limits, *, request_id: str | None = None, lease: float | None = None) -> Decision:
        """Takes tokens from up to 16 limits, or from none of them.

        With a `lease` in seconds and a `request_id`, the costs are reservations and slots, which you extend and settle.
        """
        return self._connections.run(check(self._nodes, limits, request_id, lease))

    @contextmanager
    def reserve(self, limits: Limits, *, lease: float = 30.0) -> Iterator[Reservation]:
        """Holds slots and estimates for a `with` block, or raises `RateLimited`. Every way out of the block settles them.

        A block that raises an `Exception` without having set a cost pays nothing.
        They are renewed in the background, and expire `lease` seconds after this process dies.
        """
        reservation = self._connections.run(reserve(self._nodes, limits, lease))
        try:
            yield reservation
        except Exception:
            reservation._has_failed = True
            raise
        finally:
            self._connections.run(reservation._settle(self._nodes.deadline))

    def extend_lease(self, limits: Limits, request_id: str, lease: float) -> Decision:
        """Lets the reservations and slots of a check last for `lease` seconds from now."""
        return self._connections.run(decide(self._nodes.request(lease_call(limits, request_id, lease))))

    def settle_lease(self, limits: Limits, request_id: str) -> Decision:
        """Frees the slots of a check, and puts the costs of `limits` in the place of its estimates."""
        return self._connections.run(decide(self._nodes.request(lease_call(limits, request_id))))

    def usage(self, policy: str, key: str, *, plan: str | None = None) -> Usage:
        """Tells what a key has used of its limit, and takes nothing."""
        return self._connections.run(usage(self._nodes, policy, key, plan))

    def assign(self, policy: str, key: str, **changes: str | date | None) -> None:
        """Gives a key a `plan`, or an `anchor` for the periods of its quota. `None` removes one, and what is left out stays."""
        self.assign_all(policy, [{"key": key, **changes}])

    def assign_all(self, policy: str, assignments: Iterable[Mapping[str, str | date | None]]) -> None:
        """Assigns up to 1000 keys. Each has a `key`, and the changes that `assign` takes."""
        self._connections.run(assign(self._nodes, policy, assignments))

    def add_credits(self, policy: str, key: str, amount: int, *, purchase_id: str, expires_at: date | str | None = None) -> int:
        """Adds prepaid units to a key, once for each `purchase_id`. Returns the credits that the key has now."""
        return self._connections.run(add_credits(self._nodes, policy, key, amount, purchase_id, expires_at))

    def history(self, policy: str, key: str) -> list[ChargedPeriod]:
        """Tells what a key was charged in each of its latest 1000 periods, the latest first."""
        return self._connections.run(history(self._nodes, policy, key))

    def once(
        self,
        account: str,
        key: str,
        work: Callable[[], Any],
        *,
        fingerprint: str = "-",
        lease: float = 30.0,
        not_done: Errors = (),
        serializer: Any = None,
        deadline: float | None = None,
        ttl: float = 86_400.0,
        on_lease_expiry: str | None = None,
        database: Any = None,
        renew_for: float | None = None,
    ) -> Any:
        """Returns the result of `work()`, which runs at most once for this key within `ttl` seconds.

        If `work` raises one of `not_done`, it certainly did nothing, and the key is free again. After any other error, or if
        this process dies, nobody knows: the key is `Indeterminate` when the lease ends, and a person decides. With
        `on_lease_expiry="takeover"`, the next call runs it again instead, and an error ends the lease. The lease is renewed while
        the work runs, but at most for `renew_for` seconds.

        `database` is an alias of Django or a session of SQLAlchemy. The work then runs in its transaction, which also commits a
        receipt with the result. After any error or crash, the next call finds that receipt or runs the work.

        `fingerprint` tells requests apart, so that a key isn't used for two of them: for example a hash of the request.
        `serializer` has `dumps` and `loads`, or is a model class or a `TypeAdapter` of pydantic. The first caller also gets
        the result as it is read back, so all callers get the same value.
        """
        options = {"fingerprint": fingerprint, "lease": lease, "not_done": not_done, "serializer": serializer}
        options |= {"ttl": ttl, "on_lease_expiry": on_lease_expiry, "database": database, "renew_for": renew_for}
        return self.once_outcome(account, key, work, deadline=deadline, **options).value

    def once_outcome(self, account: str, key: str, work: Callable[[], Any], **options: Any) -> Outcome:
        """Takes the arguments of `once`, and also tells whether the result is a replay."""
        return self._connections.run(once(self._nodes, account, key, work, **options))

    def sweep(self, database: Any) -> Swept:
        """Publishes the unsent events of the receipts' table, and deletes expired receipts.

        A process that uses the table does this in the background. Call it every minute only if none stays alive.
        """
        return self._connections.run(sweep(self._nodes, database))

    def unsent_age(self, database: Any) -> int:
        """Returns the age of the table's oldest unsent event in seconds, or 0 without one. Refused events count, too."""
        return self._connections.run(unsent_age(self._nodes, database))

    def handle_webhook(
        self, sender: str, secret: str | Sequence[str], headers: Headers, body: bytes | str, handler: Callable[..., Any], *, lease: float = 30.0,
        renew_for: float = RENEW_MAX,
    ) -> bool:
        """Verifies a Standard Webhook, and calls `handler` with its JSON unless that has succeeded for its id. Returns whether it ran.

        `sender` keeps the ids of several senders apart. If the handler raises, or this process dies, the sender's
        retry runs it again. So it does once the handler has run for `renew_for` seconds and its lease has ended.
        Raises `Unverified` for a wrong or old signature.

        A handler with a parameter `event_type` gets the header `onceward-event-type` or `None`. The signature doesn't cover it.
        """
        return self._connections.run(handle_webhook(self._nodes, sender, secret, headers, body, handler, lease, renew_for))

    def publish(self, app: str, event_type: str, payload: Any, *, event_id: str | None = None, transaction: Any = _NO_TRANSACTION) -> str:
        """Sends a message to the endpoints of an application, and returns its id. The same `event_id` is sent once.

        `transaction` is a session or connection of SQLAlchemy, or an alias of Django inside `atomic`. The event is then a row in
        that transaction, and is sent if and only if that commits. The call returns the event's id, and doesn't need the cluster.
        """
        return self._connections.run(self._publish(app, event_type, payload, event_id, transaction))

    def put_policy(self, name: str, **policy: Any) -> None:
        """Creates or replaces a policy, for example with `rate="10/min", burst=2`."""
        self._connections.run(self._put_policy(name, policy))

    def request(self, method: str, path: str, body: Any = None) -> httpx.Response:
        """Calls anything of the API. A call that changes something needs an identity in its body, because it may be
        repeated."""
        return self._connections.run(self._request(method, path, body))


class AsyncOnceward(_Calls):
    """`Onceward` for asyncio. Its calls do the same."""

    def __init__(
        self,
        nodes: Sequence[str],
        token: AsyncTokenOption = None,
        *,
        token_file: PathOption = None,
        ca: PathOption = None,
        deadline: float = 5.0,
        transport: AsyncTransport | None = None,
        proxy: str | None = None,
        proxies: ProxiesOption = None,
        on_fail_open: OnFailOpen | None = None,
        database: Any = None,
    ) -> None:
        route = Route(Token(token, token_file, is_async=True), transport, proxy, ca)
        self._connections = AsyncConnections(route)
        self._nodes = Nodes(nodes, route, deadline, self._connections, is_async=True, on_fail_open=on_fail_open, proxies=proxies)
        self._connections.resume_backlog = self._nodes.backlog.resume
        if database is not None:
            transaction = database_of(database, is_async=True)
            self._connections.on_new_loop = partial(sweep_in_background, self._nodes, transaction)
            # Without a running loop, the sweep starts with `async with`, the first call or the database's first use.
            with suppress(RuntimeError):
                self._connections.enter_loop()
            follow_loops(self._nodes, transaction, self._connections.enter_loop)

    async def close(self) -> None:
        self._connections.on_new_loop = lambda: None
        self._connections.enter_loop()
        await self._connections.close(self._nodes.all, await self._connections.run(self._finish()))

    async def __aenter__(self) -> AsyncOnceward:
        self._connections.enter_loop()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def check(
        self, policy: str, key: str, cost: int = 1, *, request_id: str | None = None, plan: str | None = None
    ) -> Decision:
        return await self.check_all([Limit(policy, key, cost, plan)], request_id=request_id)

    async def check_all(self, limits: Limits, *, request_id: str | None = None, lease: float | None = None) -> Decision:
        return await self._connections.run(check(self._nodes, limits, request_id, lease))

    @asynccontextmanager
    async def reserve(self, limits: Limits, *, lease: float = 30.0) -> AsyncIterator[Reservation]:
        reservation = await self._connections.run(reserve(self._nodes, limits, lease))
        try:
            yield reservation
        except Exception:
            reservation._has_failed = True
            raise
        finally:
            await self._connections.run(reservation._settle(self._nodes.deadline))

    async def extend_lease(self, limits: Limits, request_id: str, lease: float) -> Decision:
        return await self._connections.run(decide(self._nodes.request(lease_call(limits, request_id, lease))))

    async def settle_lease(self, limits: Limits, request_id: str) -> Decision:
        return await self._connections.run(decide(self._nodes.request(lease_call(limits, request_id))))

    async def usage(self, policy: str, key: str, *, plan: str | None = None) -> Usage:
        return await self._connections.run(usage(self._nodes, policy, key, plan))

    async def assign(self, policy: str, key: str, **changes: str | date | None) -> None:
        await self.assign_all(policy, [{"key": key, **changes}])

    async def assign_all(self, policy: str, assignments: Iterable[Mapping[str, str | date | None]]) -> None:
        await self._connections.run(assign(self._nodes, policy, assignments))

    async def add_credits(self, policy: str, key: str, amount: int, *, purchase_id: str, expires_at: date | str | None = None) -> int:
        return await self._connections.run(add_credits(self._nodes, policy, key, amount, purchase_id, expires_at))

    async def history(self, policy: str, key: str) -> list[ChargedPeriod]:
        return await self._connections.run(history(self._nodes, policy, key))

    async def once(
        self,
        account: str,
        key: str,
        work: Callable[[], Awaitable[Any] | Any],
        *,
        fingerprint: str = "-",
        lease: float = 30.0,
        not_done: Errors = (),
        serializer: Any = None,
        deadline: float | None = None,
        ttl: float = 86_400.0,
        on_lease_expiry: str | None = None,
        database: Any = None,
        renew_for: float | None = None,
    ) -> Any:
        options = {"fingerprint": fingerprint, "lease": lease, "not_done": not_done, "serializer": serializer}
        options |= {"ttl": ttl, "on_lease_expiry": on_lease_expiry, "database": database, "renew_for": renew_for}
        return (await self.once_outcome(account, key, work, deadline=deadline, **options)).value

    async def once_outcome(self, account: str, key: str, work: Callable[[], Any], **options: Any) -> Outcome:
        return await self._connections.run(once(self._nodes, account, key, work, **options))

    async def sweep(self, database: Any) -> Swept:
        return await self._connections.run(sweep(self._nodes, database))

    async def unsent_age(self, database: Any) -> int:
        return await self._connections.run(unsent_age(self._nodes, database))

    async def handle_webhook(
        self, sender: str, secret: str | Sequence[str], headers: Headers, body: bytes | str, handler: Callable[..., Any], *, lease: float = 30.0,
        renew_for: float = RENEW_MAX,
    ) -> bool:
        return await self._connections.run(handle_webhook(self._nodes, sender, secret, headers, body, handler, lease, renew_for))

    async def publish(self, app: str, event_type: str, payload: Any, *, event_id: str | None = None, transaction: Any = _NO_TRANSACTION) -> str:
        return await self._connections.run(self._publish(app, event_type, payload, event_id, transaction))

    async def put_policy(self, name: str, **policy: Any) -> None:
        await self._connections.run(self._put_policy(name, policy))

    async def request(self, method: str, path: str, body: Any = None) -> httpx.Response:
        return await self._connections.run(self._request(method, path, body))


def blocking_client(onceward: Onceward) -> Onceward:
    if not isinstance(onceward, Onceward):
        raise TypeError("WSGI middleware needs an Onceward")
    return onceward


def async_client(onceward: AsyncOnceward) -> AsyncOnceward:
    if not isinstance(onceward, AsyncOnceward):
        raise TypeError("ASGI middleware needs an AsyncOnceward")
    return onceward
