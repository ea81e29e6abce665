"""Warnings about a setup that only a request can reveal."""

from __future__ import annotations

from ._log import log

#: Callers choose some subjects, such as a path, so further ones count as one.
_SUBJECTS_MAX = 200


class Warnings:
    """Logs each message once for each subject, with the arguments of its first occasion."""

    def __init__(self) -> None:
        self._logged: dict[str, object] = {}

    def once(self, message: str, *arguments: object, subject: str = "") -> None:
        key = message + subject
        if key not in self._logged and len(self._logged) >= _SUBJECTS_MAX:
            key = message
        # Of several threads, only one gets its own mark back.
        if self._logged.setdefault(key, mark := object()) is mark:
            log.warning(message, *arguments)
