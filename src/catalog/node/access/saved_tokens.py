"""The permissions that an agent has fetched, on its disk, for a restart while no server answers.

The file has no secrets: a token is found by the hash of its secret.
"""

from __future__ import annotations

from contextlib import suppress
from hashlib import sha256
from logging import WARNING
from pathlib import Path
from typing import Final, TypeAlias

import trio

from catalog.errors import ProtocolError
from catalog.registry.access.values import ResolvedToken
from catalog.log import log_event
from catalog.rpc.codec import dumps, loads
from catalog.unchecked import evolve_unchecked
from quorumkit.durable_files import write_durably

FILE: Final = "permissions"
TOKENS_MAX: Final = 1024
"""If there are more, those that were fetched least recently are forgotten."""
SAVE_SECONDS: Final = 0.25
"""The pause after each write, so that changes share the next one."""

Content: TypeAlias = tuple[tuple[bytes, ResolvedToken], ...]


class SavedTokens:
    """The last known state of tokens; without a directory it is only in memory."""

    def __init__(self, directory: Path | None = None) -> None:
        self._path = None if directory is None else directory / FILE
        self._tokens: dict[bytes, ResolvedToken] = {}
        self._changed = trio.Event()
        if self._path is not None:
            with suppress(OSError, ProtocolError):  # the servers know all of it
                self._tokens = dict(loads(self._path.read_bytes(), Content))

    def get(self, secret: str) -> ResolvedToken | None:
        """Return a token as it was last seen."""
        found = self._tokens.get(_hash(secret))
        return found and _with_secret(found, secret)

    def set(self, secret: str, resolved: ResolvedToken | None) -> None:
        """Remember a token; `None`: it has ended."""
        key, new = _hash(secret), resolved and _with_secret(resolved, "")
        if self._tokens.pop(key, None) != new:
            self._changed.set()
        if new is not None:
            self._tokens[key] = new
        if len(self._tokens) > TOKENS_MAX:
            del self._tokens[next(iter(self._tokens))]

    async def run(self) -> None:
        """Write the changes until cancelled."""
        while self._path is not None:
            await self._changed.wait()
            self._changed = trio.Event()
            await trio.to_thread.run_sync(_write, self._path, tuple(self._tokens.items()))
            await trio.sleep(SAVE_SECONDS)


def _write(path: Path, content: Content) -> None:
    try:
        path.parent.mkdir(0o700, parents=True, exist_ok=True)
        write_durably(path, dumps(content, Content), mode=0o600)
    except (OSError, ProtocolError) as error:
        text = "%(file)s cannot be written: %(error)s"
        log_event(WARNING, "not_saved", text, file=str(path), error=str(error))
        with suppress(OSError):
            path.unlink()  # it may have tokens that have ended


def _hash(secret: str) -> bytes:
    return sha256(secret.encode(errors="replace")).digest()


def _with_secret(resolved: ResolvedToken, secret: str) -> ResolvedToken:
    return evolve_unchecked(resolved, token=evolve_unchecked(resolved.token, secret=secret))
