"""Additions to a class and to a registry, with old clients. `test_edits.py` has all other edits."""

# No `from __future__ import annotations`: the annotations name classes that are arguments here.

import dataclasses
from contextlib import asynccontextmanager
from enum import Enum
from typing import Any, Literal, NamedTuple
from uuid import uuid4

import attrs
import cbor2
import pydantic
import pytest
import trio

import catalog
import quorum
from catalog.operator import Operator
from catalog.testing import open_cluster
from quorum._objects.commands import command_of
from quorum.batteries import Table
from quorumkit._tasks.nursery import background_tasks
from tests.quorum.replica.test_releases import Cluster

NAMES = ("s1", "s2", "s3")
Kind = Enum("Kind", {"http": "http"})
NewKind = Enum("NewKind", {"http": "http", "grpc": "grpc"})


def attrs_row(**fields: tuple[Any, Any]) -> Any:
    """Return a frozen class with a name and these fields, each with its type and its default."""
    made = {name: attrs.field(type=kind, default=it) for name, (kind, it) in fields.items()}
    return attrs.make_class("Row", {"name": attrs.field(type=str), **made}, frozen=True)


def dataclass_row(**fields: tuple[Any, Any]) -> Any:
    made = [(name, kind, default) for name, (kind, default) in fields.items()]
    return dataclasses.make_dataclass("Row", [("name", str), *made], frozen=True)


def model_row(**fields: Any) -> Any:
    config = pydantic.ConfigDict(frozen=True)
    return pydantic.create_model("Row", __config__=config, name=(str, ...), **fields)


class Change(NamedTuple):
    """The rows of two releases."""

    old: Any
    new: Any
    uses: dict[str, Any] = {}  # noqa: RUF012 - never changed
    """The fields of a row that only the new release can write."""


PORT = (int, 80)
Inner, NewInner = attrs_row(), attrs_row(gpu=(str, ""))

ALLOWED = {
    **{
        f"a field, in {row.__name__}": Change(
            row(port=PORT), row(port=PORT, gpu=(str, "")), {"gpu": "h100"}
        )
        for row in (attrs_row, dataclass_row, model_row)
    },
    "a field with a factory": Change(
        attrs_row(), attrs_row(tags=(tuple[str, ...], attrs.Factory(tuple))), {"tags": ("a",)}
    ),
    "a field of an inner class": Change(
        attrs_row(inner=(Inner, Inner("i"))),
        attrs_row(inner=(NewInner, NewInner("i"))),
        {"inner": NewInner("i", "h100")},
    ),
    "a member of an enum": Change(
        attrs_row(kind=(Kind, Kind.http)),
        attrs_row(kind=(NewKind, NewKind.http)),
        {"kind": NewKind.grpc},
    ),
    "a value of a literal": Change(
        attrs_row(kind=(Literal["http"], "http")),
        attrs_row(kind=(Literal["http", "grpc"], "http")),
        {"kind": "grpc"},
    ),
    "a field beside a computed default": Change(
        attrs_row(id=(str, attrs.Factory(lambda: uuid4().hex))),
        attrs_row(id=(str, attrs.Factory(lambda: uuid4().hex)), gpu=(str, "")),
        {"gpu": "h100"},
    ),
}


class Classes:
    """Three servers of `quorum` that keep rows in a class."""

    def __init__(self, cluster: Cluster, old: Any) -> None:
        self._cluster, self._old = cluster, self.release(old)
        self._names = dict(zip(NAMES, cluster.storages, strict=True))
        self._releases: dict[str, Any] = {}

    @staticmethod
    def release(row: Any) -> Any:
        @attrs.define
        class Rows:
            rows: list[row] = attrs.Factory(list)

            @quorum.command
            def add(self, item: row) -> row:
                self.rows.append(item)
                return item

            @quorum.command
            def all(self) -> list[row]:
                return self.rows

        return Rows

    @classmethod
    @asynccontextmanager
    async def open(cls, row: Any):
        async with background_tasks() as nursery:
            servers = cls(Cluster(nursery), row)
            for name in NAMES:
                await servers.start(name, row)
            yield servers

    async def start(self, name: str, row: Any) -> None:
        self._releases[name] = self.release(row)
        await self._cluster.start(self._releases[name], self._names[name])

    def server(self, name: str) -> Any:
        return self._cluster.replicas[self._names[name]].server

    async def add(self, name: str, row: Any) -> None:
        await self._cluster.replicas[self._names[name]].do(self._releases[name].add, row)

    async def rows(self, name: str) -> list[Any]:
        return list(await self._cluster.replicas[self._names[name]].read(lambda it: it.rows))

    async def rows_at_an_old_client(self) -> list[Any]:
        answer = command_of(self._releases["s1"].all).plain_result(await self.rows("s1"))
        return list(command_of(self._old.all).decode_result(cbor2.dumps(answer)))


class Registries:
    """Three servers of `catalog` that keep rows in a table, and a client of the old release."""

    def __init__(self, cluster: Any, old: Any) -> None:
        self._cluster, self._old = cluster, old
        self._releases = dict.fromkeys(NAMES, old)

    @staticmethod
    def release(row: Any) -> Any:
        @attrs.define
        class Rows(catalog.BaseRegistry):
            rows: Table[str, row] = attrs.Factory(Table)

            @quorum.command
            def add(self, item: row) -> row:
                self.rows.put(item.name, item)
                return item

            def all(self) -> list[row]:
                return list(self.rows.scan().values())

        return Rows

    @classmethod
    @asynccontextmanager
    async def open(cls, row: Any):
        release = cls.release(row)
        async with open_cluster(release) as cluster:
            yield cls(cluster, release)

    async def start(self, name: str, row: Any) -> None:
        self._releases[name] = self.release(row)
        await self._cluster.crash(name)
        await self._cluster.start(name, self._releases[name])

    def server(self, name: str) -> Any:
        return self._cluster.nodes[name].raft

    async def add(self, name: str, row: Any) -> None:
        node = self._cluster.nodes[name]
        if (await self._cluster.leader()).name != name:  # the harder case: nobody else checks it
            await node.call(Operator.transfer_leadership, name)
        await node.do(self._releases[name].add, row)

    async def rows(self, name: str) -> list[Any]:
        return list(await self._cluster.nodes[name].read(self._releases[name].all))

    async def rows_at_an_old_client(self) -> list[Any]:
        client = self._cluster.nodes["c1"]
        rows = await anext(client.watch(self._old.all))
        assert rows == await client.read(self._old.all)
        return list(rows)


both = pytest.mark.parametrize("package", [Classes, Registries], ids=["quorum", "catalog"])


async def roll_out(servers: Any, row: Any, *names: str) -> None:
    for name in names:
        await servers.start(name, row)
        await trio.sleep(5)


def names_of(rows: list[Any]) -> list[str]:
    return [row.name for row in rows]


@both
@pytest.mark.long
@pytest.mark.parametrize("change", ALLOWED.values(), ids=ALLOWED)
async def test_an_added_field_or_command_works_once_all_servers_have_it(
    autojump_clock, caplog, package, change
):
    """It needs no decorator or version, and breaks no old server or client."""
    old, new, uses = change
    kept, added = new(name="b"), new(name="c", **uses)
    async with package.open(old) as servers:
        await servers.add("s2", old(name="a"))
        await roll_out(servers, new, "s1")
        with pytest.raises(ValueError, match="once all servers run this"):
            await servers.add("s1", added)
        await servers.add("s1", kept)
        assert ["a", "b"] == names_of(await servers.rows("s2"))

        await trio.sleep(30)
        assert "differs" not in caplog.text

        await servers.server("s1").take_snapshot()
        await roll_out(servers, old, "s1")  # it can go back, also from its own snapshot
        assert await servers.rows("s2") == await servers.rows("s1")

        await roll_out(servers, new, *NAMES)
        await servers.add("s1", added)
        await servers.server("s3").take_snapshot()
        await roll_out(servers, new, "s2", "s3")  # one reads the log again, one its snapshot
        for name in NAMES:
            assert [kept, added] == (await servers.rows(name))[1:]
        assert ["a", "b", "c"] == names_of(await servers.rows_at_an_old_client())
