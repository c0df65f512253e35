"""Records a run, as a hash for comparing runs and optionally as a readable timeline."""

from __future__ import annotations

from hashlib import blake2b
from typing import Any

from attrs import define, field

from rumor._core.messages import Name


def _hasher() -> Any:
    return blake2b(digest_size=16)


@define
class Trace:
    """The run so far."""

    keep: bool = False
    """If true, lines are recorded as well as hashed."""
    lines: list[str] = field(factory=list)
    _hash: Any = field(factory=_hasher)

    def sent(self, now: float, source: Name, data: bytes) -> None:
        """Note bytes that left a member, for a datagram or a stream."""
        self._hash.update(f"{now!r}{source}".encode())
        self._hash.update(data)

    def note(self, now: float, name: Name, text: str) -> None:
        """Record a fault of a member, or a notification to its user."""
        self._hash.update(f"{now!r}{name}{text}".encode())
        if self.keep:
            self.lines.append(f"{now:10.3f}  {name:<8} {text}")

    @property
    def digest(self) -> str:
        """Hexadecimal; equal for equal runs, whatever the process or machine."""
        return str(self._hash.hexdigest())
