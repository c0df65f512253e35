"""The replicas of the store never differ silently, and equal ones cause no alarm."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest
import trio
from attrs import evolve, frozen

from catalog import Command, Consistency, Feature, Query, Store, Table
from catalog.cluster.operator import Health
from catalog.store.store import DIGEST_INLINE_BYTES_MAX, ReplicatedStore
from catalog.testing import Cluster, open_cluster
from tests.catalog.stores import write


@frozen
class Note:
    name: str
    text: str


@frozen
class Reordered:
    text: str
    name: str


NOTES = Table("notes", Note, "name")


@frozen
class Put(Command[None]):
    name: str
    text: str

    def apply(self, db: Store) -> None:
        table = db.tables["notes"]
        db[table].put(table.row(name=self.name, text=self.text))


@frozen
class Shout(Put):
    """A release that changes the effect of a command without asking for the version."""

    KIND = "put"

    def apply(self, db: Store) -> None:
        Put(self.name, self.text.upper()).apply(db)


@frozen
class Text(Query[str]):
    name: str

    def run(self, db: Store) -> str:
        return str(db[db.tables["notes"]].get(self.name).text)


FEATURE = Feature("notes", [NOTES], [Put], [Text])


@pytest.mark.long
@pytest.mark.parametrize("length", [1, DIGEST_INLINE_BYTES_MAX], ids=["small", "large"])
async def test_a_server_that_differs_is_unhealthy_and_passes_its_requests_on(
    autojump_clock, monkeypatch, caplog, length
):
    """Not even a stale read or a subscriber gets its state. The rest of the rollout repairs it."""
    monkeypatch.setattr(Cluster, "compare", lambda _: None)
    async with open_cluster(FEATURE) as cluster:
        await cluster.crash("s1")
        odd = await cluster.start("s1", evolve(FEATURE, commands=[Shout]))
        await cluster.nodes["c1"].do(Put("a", "x" * length))
        await trio.sleep(30)

        assert "s1 reports that" in caplog.text
        health = await cluster.nodes["c1"].ask(Health())
        assert [("s1", True)] == [
            (s.name, "differs" in s.problem) for s in health.servers if not s.healthy
        ]
        await odd.do(Put("b", "y"))
        await cluster.settle()
        for consistency in Consistency:
            assert "y" == await odd.read(Text("b"), consistency=consistency)
        async with odd.subscribe(NOTES, "key", "b") as copy:
            assert (Note("b", "y"),) == await anext(copy)

        for name in ("s2", "s3"):
            await cluster.crash(name)
            await cluster.start(name, evolve(FEATURE, commands=[Shout]))
            await trio.sleep(10)
        assert await odd.is_ready()
        assert "y" == await odd.read(Text("b"), consistency=Consistency.STALE)


@pytest.mark.long
async def test_a_release_with_another_index_and_order_of_fields_causes_no_alarm(autojump_clock):
    """The servers go on comparing their states during its rollout."""
    table = Table("notes", Reordered, "name", {"text": lambda row: row.text})
    async with open_cluster(FEATURE) as cluster:
        for number, name in enumerate(["s1", "s2"]):
            for count in range(50):
                await cluster.nodes["c1"].do(Put(f"{number}", f"{count}"))
            await cluster.crash(name)
            await cluster.start(name, evolve(FEATURE, tables=[table], version=2))
            await trio.sleep(15)

        for server in cluster.servers:
            statistics = server.raft.statistics()
            assert statistics.difference is None
            assert statistics.compared >= server.db.applied


def test_the_digest_depends_on_the_rows_and_not_on_a_restore():
    """So a restart causes no alarm."""
    store, restored, other = (
        ReplicatedStore([FEATURE]),
        ReplicatedStore([FEATURE]),
        ReplicatedStore([FEATURE]),
    )
    write(store, Put("a", "x"))
    write(other, Put("a", "y"))
    restored.restore(b"".join(store.snapshot()))

    assert restored.state_digest() == store.state_digest() != other.state_digest()


@pytest.mark.long
def test_a_set_has_the_same_encoding_in_each_process():
    """Its own order depends on the seed of the hash function."""
    program = (
        "from catalog.rpc.codec import dumps; print(dumps(frozenset('abcdefgh'), frozenset[str]))"
    )
    outputs = {
        subprocess.check_output(
            [sys.executable, "-c", program], env=os.environ | {"PYTHONHASHSEED": seed}
        )
        for seed in "12"
    }

    assert 1 == len(outputs)
