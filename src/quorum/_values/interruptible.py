"""Lets other threads run while `cbor2` works on a large value, so that heartbeats continue."""

from __future__ import annotations

import io
from typing import Any

import cbor2


class Interruptible(io.BytesIO):
    """A buffer that is used through Python code, in which the interpreter can switch threads."""

    def read(self, size: int | None = -1, /) -> bytes:
        """See `io.BytesIO`."""
        return super().read(size)

    def write(self, data: Any, /) -> int:
        """See `io.BytesIO`."""
        return super().write(data)


def dumps(plain: object) -> bytes:
    """Encode a value as `cbor2.dumps` does."""
    with Interruptible() as sink:
        cbor2.dump(plain, sink)
        return sink.getvalue()
