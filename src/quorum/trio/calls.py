"""Encodes calls for the log, at a server that may not have applied all of the log yet."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any

from quorum.machine.commands import Command, NotUpgraded, Path
from quorum.machine.replicated_object import Replicated


async def encode_call(
    machine: Replicated[Any],
    read_barrier: Callable[[], Awaitable[object]],
    *call: *tuple[Path, Command, Sequence[Any], Mapping[str, Any]],
) -> bytes:
    """Return `Replicated.encode_call`, after a read barrier if the machine may be outdated.

    A server that lags, or has just restarted, may not know of an upgrade or of the schema in force.
    """
    try:
        schema, encoded = machine.schema, machine.encode_call(*call)
        if schema is not None and schema is machine.schema:  # a thread may apply meanwhile
            return encoded
    except NotUpgraded:
        pass
    await read_barrier()
    return machine.encode_call(*call)
