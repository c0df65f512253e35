"""Decides which results are too large to be converted in the event loop, which also runs Raft."""

from __future__ import annotations

from collections.abc import Callable
from hashlib import blake2b
from typing import Any, Final, TypeVar

import trio

from quorum._values.object_graph import SCALARS, has_more_values
from quorumkit._tasks.virtual_time import is_simulated

R = TypeVar("R")

RESULT_BYTES_MAX: Final = 8 << 20
"""The size limit of a result. It equals the default for commands, so any stored value can be
returned. Snapshots contain this number, too."""

INLINE_VALUES_MAX: Final = 10_000
"""A result of more values is encoded or copied outside the event loop."""

INLINE_BYTES_MAX: Final = 256 << 10
"""A larger answer is decoded outside the event loop."""


def is_large(result: Any) -> bool:
    """Return whether a result should be encoded or copied outside the event loop."""
    if type(result) in SCALARS:
        return False
    return has_more_values(result, INLINE_VALUES_MAX) and not is_simulated()


def is_large_answer(answer: object) -> bool:
    """Return whether these are bytes that should be decoded outside the event loop."""
    return type(answer) is bytes and len(answer) > INLINE_BYTES_MAX and not is_simulated()


async def decode_command_result(decode: Callable[[], R]) -> R:
    """Decode the large result of a command in a thread, even if the caller is cancelled.

    The command is applied, so unlike a reader, its caller could not ask for this result again.
    """
    with trio.CancelScope(shield=True):
        result: R = await trio.to_thread.run_sync(decode)
    return result


def digest_of_answer(answer: bytes) -> bytes:
    """Return the digest of a watch's last answer, so that the answer need not be kept."""
    return blake2b(answer, digest_size=16).digest()
