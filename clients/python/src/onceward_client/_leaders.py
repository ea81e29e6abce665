"""Which node leads what, as their answers say. Asking the leader directly saves a detour."""

from __future__ import annotations

from ._transport.exchange import Response

# With more than this, it starts again.
KNOWN_MAX = 10_000


class Leaders:
    def __init__(self, nodes: int) -> None:
        self._nodes = nodes
        # The node that answered last.
        self._last = 0
        # The place of each node, by its number in the cluster.
        self._places: dict[str, int] = {}
        # The number of the leader, by what was asked about.
        self._known: dict[tuple[str, ...], str] = {}

    def first(self, about: tuple[str, ...]) -> int:
        """The place of the node to ask first."""
        leader = self._known.get(about)
        if leader is None:
            return self._last
        if leader in self._places:
            return self._places[leader]
        # It is one of the nodes that haven't answered yet.
        return min(set(range(self._nodes)) - set(self._places.values()), default=self._last)

    def learn(self, about: tuple[str, ...], place: int, answer: Response) -> None:
        self._last = place
        own = answer.headers.get("onceward-node")
        if own is None:
            return
        self._places[own] = place
        if not about:
            return
        if len(self._known) >= KNOWN_MAX:
            self._known = {}
        self._known[about] = answer.headers.get("onceward-leader", own)
