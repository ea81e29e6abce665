"""Sends the rows of events to the cluster, in the order of each account. It takes no lock, so any process may send any row."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from enum import Enum, auto
from functools import partial
from typing import NamedTuple

from .._calls import Steps, Unavailable, Work, take
from .._errors import Refused
from .._log import log
from .._nodes import Call, Nodes, to_bytes, to_json
from .._transport.exchange import Response
from . import _table
from ._events import FOR_FAKES
from ._transaction import Transaction

LEFT = "the cluster can't take some events now"

Request = Callable[[Call], Steps[Response]]


class Event(NamedTuple):
    account: str
    #: The JSON object as it is stored, so that its numbers keep their digits.
    text: str
    #: Its id is then random. After a 409, it is published, with its numbers written differently.
    is_in_receipt: bool = False


class Result(Enum):
    PUBLISHED = auto()
    REFUSED = auto()
    UNSENT = auto()


class CallRefused(Refused):
    """No event is at fault, as when the token lacks the permission `publish`."""

    def __init__(self, response: Response, count: int) -> None:
        super().__init__(response)
        self.count = count
        if self.status == 404:
            self.args = (f"{self}: upgrade the nodes, because those of version 0.8.0 lack POST /v1/messages",)


class Overtaken(Exception):
    """Another process is sending the same rows."""


def post(request: Request, events: Sequence[Event]) -> Steps[list[Result]]:
    """Returns the result of each event, and logs those that are refused."""
    call = Call("POST", "/v1/messages", about=(events[0].account,))
    messages = ",".join(f'{{"account":{to_json(account)},{text[1:]}' for account, text, _ in events)
    call.content = to_bytes(f'{{"messages":[{messages}]}}')
    response = yield from request(call)
    if response.status_code == 200:
        results = zip(events, response.json()["results"], strict=True)
        return [_result(event, one["status"], f"{one.get('code')}: {one.get('detail')}") for event, one in results]
    if response.status_code not in (400, 413):
        raise CallRefused(response, len(events))
    if len(events) == 1:
        return [_result(events[0], response.status_code, Refused(response))]
    first = yield from post(request, events[: len(events) // 2])
    rest = events[len(first) :]
    return first + ([Result.UNSENT] * len(rest) if Result.UNSENT in first else (yield from post(request, rest)))


def _result(event: Event, status: int, reason: object) -> Result:
    if status == 202 or (status == 409 and event.is_in_receipt):
        return Result.PUBLISHED
    if status == 429 or not 400 <= status < 500:
        return Result.UNSENT
    # The payload may be confidential.
    head = event.text.partition(',"payload"')[0].partition(', "payload"')[0][:600]
    log.error("the event %s} of the account %r is not published: %s", head, event.account, reason)
    return Result.REFUSED


def send_events(request: Request, transaction: Transaction, *, gives_way: bool = False, ending: str = "") -> Steps[int]:
    """One round over the rows whose keys have this ending. Returns how many are published.

    Raises `Unavailable` if some are left, and with `gives_way` also `Overtaken`.
    """
    published = 0
    former: list[str] = []
    while True:
        # The first key that each page has settled. They repeat if a frozen process has locked those rows.
        firsts: list[str] = []
        after, was_full, has_left = "", False, False
        while rows := (yield transaction.aside(_table.PAGE, scope=_table.EVENTS, after=after, keys=f"%{ending}")):
            results = yield from post(request, [Event(account, unsent[1:-1]) for account, _, unsent, _ in rows])
            names: dict[Result, list[Sequence[str]]] = {result: [] for result in Result}
            for row, result in zip(rows, results, strict=True):
                names[result].append(row[:2])
            if refused := names[Result.REFUSED]:
                yield transaction.aside(_table.REFUSE, scope=_table.EVENTS, refused=_table.REFUSED, rows=json.dumps(refused))
            if sent := names[Result.PUBLISHED]:
                deleted = yield transaction.aside(_table.DELETE_EVENTS, scope=_table.EVENTS, rows=json.dumps(sent))
                if gives_way and len(deleted) * 2 < len(sent):
                    raise Overtaken
            published, has_left = published + len(sent), has_left or bool(names[Result.UNSENT])
            firsts += [key for _, key in (sent + refused)[:1]]
            if len(rows) < _table.PAGE_ROWS and rows[-1][3] < _table.PAGE_BYTES:
                break
            after, was_full = rows[-1][0], True
        if not (was_full and firsts) or firsts == former:
            if has_left:
                raise Unavailable(LEFT)
            return published
        former = firsts


def send_now(nodes: Nodes, transaction: Transaction, request: Request | None = None) -> Steps[None]:
    """A round for where nothing runs in the background. The events are committed, so it raises no error."""
    try:
        yield from send_events(request or nodes.request, transaction, ending=FOR_FAKES if nodes.is_fake else "")
    except Exception as error:
        log.warning("some events are left to the sweep: %s", error)


def send_blocking(nodes: Nodes, deadline: float | None, transaction: Transaction) -> None:
    """`send_now` for a library's commit hook, which can't await. The transaction's steps must block."""
    take(send_now(nodes, transaction, partial(_request_blocking, nodes, deadline)))


def _request_blocking(nodes: Nodes, deadline: float | None, call: Call) -> Steps[Response]:
    async def request() -> object:
        return await nodes.run(nodes.request(call, deadline))

    def in_own_loop() -> object:
        with ThreadPoolExecutor(1) as thread:
            return thread.submit(asyncio.run, request()).result()

    response: Response = yield Work(in_own_loop if nodes.is_async else lambda: nodes.run(nodes.request(call, deadline)))
    return response
