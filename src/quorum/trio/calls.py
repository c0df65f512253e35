"""Encodes calls for the log, at a server that may not have applied all of the log yet."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

import trio

from quorum.errors import QuorumError
from quorum.objects.commands import Command, NotUpgraded, Path
from quorum.objects.replicated_object import Replicated
from quorum.trio.server import Server

SCHEMA_SECONDS: Final = 0.5
"""The time for which a leader leaves it to the first command to record the schema."""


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


async def record_schema(server: Server, machine: Replicated[Any]) -> None:
    """As the leader, record the schema of each version even if no command comes; until cancelled.

    Otherwise the first command might come from the next release, whose new values would then be
    accepted before the upgrade.
    """
    while True:
        await trio.sleep(SCHEMA_SECONDS)
        if machine.schema is None and server.is_leader:
            with suppress(QuorumError, ValueError):  # ValueError: it is too large for a command
                await server.read_barrier()
                if machine.schema is None:
                    await server.propose(machine.encode_schema())
