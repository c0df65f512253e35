"""Servers that keep rows in a class or in a feature, and that restart with edited code."""

# mypy: disable-error-code="valid-type, attr-defined"
# No `from __future__ import annotations`: the annotations name classes that are arguments here.

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from random import Random
from typing import Any, NamedTuple

import attrs
import trio

import catalog
import quorum
from catalog.store.machine import machine_of
from catalog.store.replica import StoreReplica
from catalog.store.store import ReplicatedStore
from catalog.store.versions import RaiseVersions, packed
from catalog.store.write import encode
from quorum.objects.commands import command_of
from quorum.trio.server import simulate_crash
from quorumkit.nursery import background_tasks

CONFIG = quorum.Config(tail_entries=0, heartbeat=0.25)


def unchanged(row: Any) -> Any:
    return row


class Release(NamedTuple):
    """The code of an application with one command that stores rows."""

    row: Any
    add: str = "add"
    """The name of that command in the code."""
    logged_as: str | None = None
    prepare: Callable[[Any], Any] = unchanged
    """What the command does with a row before it stores it."""
    has_clear: bool = False
    """True if there is a second command, which nobody calls."""
    has_archive: bool = False
    """True if there is a second field of rows, or a second table."""
    uses_archive: bool = False

    @property
    def identity(self) -> int:
        """The `__release__`, which stands for an edited file: here all releases share one file."""
        return hash(self)


class InClass:
    """One server that keeps the rows in a replicated class."""

    def __init__(self, release: Release) -> None:
        row, prepare, uses_archive = release.row, release.prepare, release.uses_archive

        def add(self, one: row) -> None:
            self.rows[one.name] = prepare(one)
            if uses_archive:
                self.archive[one.name] = one

        def clear(self) -> None:
            self.rows.clear()

        self._add = quorum.command(name=release.logged_as or release.add)(add)
        body: dict[str, Any] = {release.add: self._add, "__release__": release.identity}
        if release.has_clear:
            body["clear"] = quorum.command(clear)
        names = ["rows", "archive"] if release.has_archive else ["rows"]
        body["__annotations__"] = dict.fromkeys(names, dict[str, row])
        self._kind = attrs.make_class(
            "Rows", {name: attrs.field(factory=dict) for name in names}, class_body=body
        )

    @asynccontextmanager
    async def serve(self, name: str, **parts: Any) -> AsyncIterator[None]:
        async with quorum.open_replica(name, self._kind(), **parts) as self._replica:
            self.server = self._replica.server
            yield

    async def add(self, row: Any) -> None:
        await self._replica.do(self._add, row)

    def activation(self) -> bytes:
        return quorum.Replicated(self._kind()).encode_schema()

    def encode(self, row: Any) -> bytes:
        return self._replica._session.machine.encode_call((), command_of(self._add), [row], {})

    async def rows(self) -> list[Any]:
        return list(await self._replica.read(lambda it: list(it.rows.values())))


class InFeature:
    """One server that keeps the rows in a table. It has Raft and the store, but no gossip."""

    def __init__(self, release: Release) -> None:
        row, prepare, uses_archive = release.row, release.prepare, release.uses_archive
        self._table = table = catalog.Table("rows", row, "name")
        archive = catalog.Table("archive", row, "name")

        @attrs.frozen
        class Add(catalog.Command[None]):
            __release__ = release.identity
            KIND = release.logged_as or release.add
            one: row

            def apply(self, db):
                db[table].put(prepare(self.one))
                if uses_archive:
                    db[archive].put(self.one)

        @attrs.frozen
        class Clear(catalog.Command[None]):
            def apply(self, db):
                db[table].delete("a")

        self._add = Add
        features = [catalog.Feature("rows", [table], [Add, Clear][: 1 + release.has_clear])]
        if release.has_archive:
            features.append(catalog.Feature("archive", [archive]))
        self._store = ReplicatedStore(features)

    @asynccontextmanager
    async def serve(self, name: str, **parts: Any) -> AsyncIterator[None]:
        async with (
            quorum.open_server(name, machine_of(self._store), **parts) as self.server,
            background_tasks() as nursery,
        ):
            self._replica = StoreReplica(self.server, self._store, "")
            nursery.start_soon(self._activate)
            yield

    async def _activate(self) -> None:
        while True:
            with suppress(quorum.QuorumError):
                await self._replica.activate_release()
            await trio.sleep(0.5)

    async def add(self, row: Any) -> None:
        applied = await self._replica.propose(self._add(row))
        if not applied.ok:
            raise ValueError(applied.detail)

    def activation(self) -> bytes:
        return encode(RaiseVersions({}, packed(self._store.schemas)))

    def encode(self, row: Any) -> bytes:
        return self._store.entry_of(self._add(row), encode(self._add(row)))

    async def rows(self) -> list[Any]:
        await self.server.wait_leader()
        await self._replica.barrier()
        return list(self._store[self._table].all())


class Servers:
    """A cluster of `InClass` or of `InFeature`, which notes why a server has refused to run."""

    def __init__(self, nursery: trio.Nursery, kind: Any, names: str) -> None:
        self._nursery, self._kind = nursery, kind
        self._network = quorum.MemoryNetwork(delay=0.001)
        members = quorum.Members(voters=tuple(names))
        self._storages = {name: quorum.MemoryStorage(members=members) for name in names}
        self._scopes: dict[str, trio.CancelScope] = {}
        self.running: dict[str, Any] = {}
        self.refusal = ""

    async def start(self, release: Release, names: str) -> None:
        """Start these servers, and give them time to catch up, or to stop."""
        self.refusal = ""
        for name in names:
            self._scopes[name] = trio.CancelScope()
            self._nursery.start_soon(self._serve, name, self._kind(release))
        await trio.sleep(3)

    async def add(self, name: str, row: Any) -> None:
        """Write at this server. A feature can do that only at the leader."""
        server = self.running[name]
        if (leader := await server.server.wait_leader()) != name and self._kind is InFeature:
            await self.running[leader].server.transfer_leadership(name)
        await server.add(row)

    async def stop(self, name: str) -> None:
        self._scopes[name].cancel()
        while name in self.running:  # noqa: ASYNC110 - the time is virtual
            await trio.sleep(0.01)

    async def kill(self, name: str) -> None:
        """Stop a server, and keep only what it had stored before."""
        simulate_crash(self.running[name].server)
        await self.stop(name)

    async def _serve(self, name: str, server: Any) -> None:
        parts = {"storage": self._storages[name], "links": self._network.link(name)}
        try:
            with self._scopes[name]:
                async with server.serve(name, config=CONFIG, random=Random(name), **parts):
                    self.running[name] = server
                    await trio.sleep_forever()
        except quorum.QuorumError as error:
            self.refusal = str(error)
        finally:
            self.running.pop(name, None)
