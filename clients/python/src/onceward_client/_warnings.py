"""Warnings about a setup that only a request can reveal."""

from __future__ import annotations

from ._connections import log


class Warnings:
    """Logs each message once, with the arguments of its first occasion."""

    def __init__(self) -> None:
        self._logged: dict[str, object] = {}

    def __contains__(self, message: str) -> bool:
        return message in self._logged

    def once(self, message: str, *arguments: object) -> None:
        # Of several threads, only one gets its own mark back.
        if self._logged.setdefault(message, mark := object()) is mark:
            log.warning(message, *arguments)
