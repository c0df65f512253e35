"""A registry of model servers, for the tests of custom tables in an outage."""

from __future__ import annotations

import trio
from attrs import Factory, define, frozen

import quorum
from catalog import WRITE, Holder, KeptTable, Need, Refused, Registry, needs
from catalog.testing import Cluster

TTL = 10
RECOVERY_SECONDS = 20


@frozen
class Model:
    name: str
    load: int = 0


@define
class Models(Registry):
    rows: KeptTable[Model] = Factory(KeptTable)
    is_closed: bool = False

    @needs(Need("models", WRITE))
    @quorum.command
    def announce(self, row: Model, holder: Holder) -> None:
        if row.load < 0:
            raise Refused("the load is negative")
        if self.is_closed:
            raise Refused("the registry is closed")
        self.rows.hold(row.name, row, holder, ttl=TTL)

    @quorum.command
    def close(self, *, is_closed: bool) -> None:
        self.is_closed = is_closed

    @quorum.command
    def remove(self, name: str) -> None:
        self.rows.pop(name)

    def listed(self, prefix: str = "") -> list[Model]:
        return list(self.rows.starting_with(prefix).values())


LLAMA = Model("llama")


async def listed(cluster: Cluster) -> list[Model]:
    """Return the rows that the servers have."""
    return await (await cluster.leader()).read(Models.listed)


async def crash(cluster: Cluster, *names: str) -> None:
    """Crash several nodes."""
    for name in names:
        await cluster.crash(name)


async def restart(cluster: Cluster, *names: str) -> None:
    """Start nodes again, and give their clients time to catch up."""
    for name in names:
        cluster.start_soon(name)
    await trio.sleep(RECOVERY_SECONDS)


def events(caplog, *names: str) -> list[str]:
    """Return those of these log events that have occurred, in order."""
    logged = (getattr(record, "event", "") for record in caplog.records)
    return [event for event in logged if event in names]
