"""The kinds of calls that can be sent in batches. Each has its own queue, so completions never wait behind new work."""

from __future__ import annotations

from typing import NamedTuple


class BatchRoute(NamedTuple):
    path: str
    #: The body of a batch, with `%b` for its items.
    envelope: bytes
    #: An item, with `%b` for the body of the single call.
    item: bytes
    #: How many calls may be in flight. Each has a connection.
    in_flight_max: int

    def body_of(self, bodies: list[bytes]) -> bytes:
        return self.envelope % b",".join([self.item % body for body in bodies])


CHECKS = BatchRoute("/v1/limits/batch", b'{"headers":true,"requests":[%b]}', b"%b", 32)
BEGINS = BatchRoute("/v1/idempotency-batch", b'{"requests":[%b]}', b'{"begin":%b}', 64)
COMPLETIONS = BEGINS._replace(item=b'{"complete":%b}')
BATCH_ROUTES = CHECKS, BEGINS, COMPLETIONS
