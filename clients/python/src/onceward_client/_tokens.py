"""The client's API token, which is a string, a function or a file. No error and no log line has the token in it."""

from __future__ import annotations

import inspect
import os
import re
from collections.abc import Awaitable, Callable, Hashable
from pathlib import Path

from ._clock import monotonic
from ._log import log

TokenOption = str | Callable[[], str] | None
AsyncTokenOption = str | Callable[[], str | Awaitable[str]] | None
PathOption = str | os.PathLike[str] | None

# The file is read at most once in this time.
READ_EVERY = 1.0


class InvalidToken(ValueError):
    def __init__(self) -> None:
        super().__init__("a token is a string of printable ASCII characters, without a line break in it")


class Token:
    """Either `function` gives the token, or `current` does."""

    def __init__(self, token: AsyncTokenOption, file: PathOption, *, is_async: bool) -> None:
        if token and file is not None:
            raise ValueError("give either token or token_file")
        if inspect.iscoroutinefunction(token) and not is_async:
            raise TypeError("token must be a string or a plain function, because only AsyncOnceward awaits a coroutine function")
        self.function = token if callable(token) else None
        self._text = clean_token(token) if token and not callable(token) else None
        self._file = None if file is None else _File(file)
        #: Clients share their probes only if this is equal.
        self.source: Hashable = self if self.function else self._file.path if self._file else self._text

    def current(self) -> str | None:
        return self._text if self._file is None else self._file.current()


class _File:
    def __init__(self, path: str | os.PathLike[str]) -> None:
        if not isinstance(path, str | os.PathLike):
            raise TypeError(f"token_file must be the path of a file, not a {type(path).__name__}")
        # Links stay unresolved, because Kubernetes rotates a secret by changing one.
        self.path = Path(path).absolute()
        self._text, self._read_at, self._has_failed = self._read(), monotonic(), False

    def current(self) -> str:
        if (now := monotonic()) - self._read_at >= READ_EVERY:
            self._read_at = now
            try:
                self._text, self._has_failed = self._read(), False
            except ValueError as error:
                if not self._has_failed:
                    log.warning("the client keeps its last token: %s", error)
                self._has_failed = True
        return self._text

    def _read(self) -> str:
        try:
            return clean_token(self.path.read_text("utf-8-sig", "replace").strip())
        except OSError as error:
            raise ValueError(f"token_file {self.path} can't be read: {error.strerror}") from None
        except InvalidToken as error:
            raise ValueError(f"token_file {self.path} has no token: {error}") from None


def clean_token(token: object) -> str:
    """A token from a file often ends in a line break."""
    if not (isinstance(token, str) and re.fullmatch(r"[ -~]*[!-~]", token.rstrip())):
        raise InvalidToken
    return token.rstrip()
