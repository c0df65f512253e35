"""`watch_saved` starts from its last result on disk if nobody answers."""

from __future__ import annotations

import asyncio
import time
from contextlib import suppress
from datetime import UTC, datetime
from enum import Enum
from functools import partial
from pathlib import Path
from uuid import UUID

import pytest
import trio
from attrs import define, evolve, frozen

import catalog
import quorum
from catalog import AccessConfig, Denied, Holder, Refused, Status
from catalog.testing import open_cluster
from tests.catalog.client.models import LLAMA, Model, Models, crash, events, restart

NOTHING = "nothing"


@frozen
class Rich:
    at: datetime
    id: UUID
    zones: frozenset[str]
    status: Status
    pair: tuple[int, float]


@define
class Queries(Models):
    def one(self, name: str) -> Model | None:
        return self.rows.get(name)

    def rich(self, zones: frozenset[str]) -> dict[int, Rich]:
        row = Rich(datetime(2020, 1, 1, tzinfo=UTC), UUID(int=1), zones, Status.PASSING, (1, 2.5))
        return dict.fromkeys(range(1000), row)

    def untyped(self, _zones):
        return [("a", 1), ["b", 2]]

    def count(self) -> int:
        if self.is_closed:
            raise Refused("the registry is closed")
        return len(self.rows)


@pytest.fixture
async def cluster():
    async with open_cluster(Queries, servers=1, clients=0) as cluster:
        yield cluster


async def save(cluster, directory, token=""):
    """Let a program see one row, and then stop the server."""
    async with (
        cluster.connect("s1", cache_dir=directory, token=token) as client,
        client.keep(Models.announce, LLAMA),
    ):
        (await anext(client.watch_saved(Models.listed))).clear()  # a result belongs to its caller
    await cluster.crash("s1")


async def first(watch):
    with trio.move_on_after(30):
        return await anext(watch)
    return NOTHING


async def test_a_saved_result_is_marked_and_even_an_empty_answer_replaces_it(
    autojump_clock, cluster, tmp_path, caplog
):
    await save(cluster, tmp_path)
    async with cluster.connect("s1", cache_dir=tmp_path) as client:
        watch = client.watch_saved(Models.listed)
        assert ([LLAMA], True, False) == (await first(watch), watch.from_disk, watch.connected)
        assert ["saved_list_used"] == events(caplog, "saved_list_used")
        await restart(cluster, "s1")
        assert ([], False, True) == (await first(watch), watch.from_disk, watch.connected)
    await cluster.crash("s1")
    async with cluster.connect("s1", cache_dir=tmp_path) as client:
        assert [] == await first(client.watch_saved(Models.listed))


async def test_the_first_answer_follows_even_if_it_equals_the_saved_result(
    autojump_clock, cluster, tmp_path
):
    """`None` is a result like any other."""
    async with cluster.connect("s1", cache_dir=tmp_path) as client:
        await anext(client.watch_saved(Queries.one, "qwen"))
    await cluster.crash("s1")
    async with cluster.connect("s1", cache_dir=tmp_path) as client:
        watch = client.watch_saved(Queries.one, "qwen")
        assert (None, True) == (await first(watch), watch.from_disk)
        await restart(cluster, "s1")
        assert (None, False) == (await first(watch), watch.from_disk)


async def test_an_answer_outranks_the_saved_result(autojump_clock, cluster, tmp_path):
    await save(cluster, tmp_path)
    await restart(cluster, "s1")
    async with cluster.connect("s1", cache_dir=tmp_path) as client:
        watch = client.watch_saved(Models.listed)
        assert ([], False) == (await first(watch), watch.from_disk)
        assert NOTHING == await first(watch)


async def test_a_result_belongs_to_one_query_with_its_arguments_and_token(
    autojump_clock, cluster, tmp_path
):
    await save(cluster, tmp_path)
    async with cluster.connect("s1", cache_dir=tmp_path) as client:
        for other in (
            client.watch_saved(Models.listed, "l"),
            client.watch_saved(Queries.one, ""),
            client.with_token("other").watch_saved(Models.listed),
            client.at("dc2").watch_saved(Models.listed),
        ):
            assert NOTHING == await first(other)
        assert [LLAMA] == await first(client.watch_saved(Models.listed, prefix=""))


async def test_plain_watches_locks_and_elections_never_touch_the_disk(
    autojump_clock, cluster, tmp_path
):
    async with cluster.connect("s1", cache_dir=tmp_path) as client:
        await anext(client.watch(Models.listed))
        async with (
            client.lock("lock"),
            client.elected("leader"),
            client.keep(Models.announce, LLAMA, exclusive=True),
        ):
            await trio.sleep(5)
    assert [] == list(tmp_path.iterdir())

    await save(cluster, tmp_path)
    async with cluster.connect("s1", cache_dir=tmp_path) as client:
        assert NOTHING == await first(client.watch(Models.listed))


async def test_without_a_cache_dir_it_is_a_plain_watch(autojump_clock, cluster):
    watch = cluster.nodes["s1"].watch_saved(Models.listed)
    assert ([], False, True) == (await first(watch), watch.from_disk, watch.connected)


async def test_an_impatient_reader_gets_the_saved_result_once(autojump_clock, cluster, tmp_path):
    await save(cluster, tmp_path)
    async with cluster.connect("s1", cache_dir=tmp_path) as client:
        watch = client.watch_saved(Models.listed)
        results = []
        for _ in range(20):
            with trio.move_on_after(0.25):
                results.append(await anext(watch))
        assert [[LLAMA]] == results


@pytest.mark.parametrize(
    ("query", "zones"), [(Queries.rich, frozenset("abc")), (Queries.untyped, "abc")]
)
async def test_a_saved_result_keeps_its_types(autojump_clock, cluster, tmp_path, query, zones):
    async with cluster.connect("s1", cache_dir=tmp_path) as client:
        answer = await anext(client.watch_saved(query, zones))
    await cluster.crash("s1")
    async with cluster.connect("s1", cache_dir=tmp_path) as client:
        assert answer == await first(client.watch_saved(query, zones))


@frozen
class Renamed:
    title: str


@frozen
class Retyped:
    name: str
    load: str


@frozen
class Extended(Model):
    zone: str = "east"


@frozen
class Reduced:
    name: str


@quorum.former_fields(name="title")
@frozen
class Declared:
    title: str = ""
    load: int = 0


class OldName(Enum):
    QWEN = "qwen"


@frozen
class Older:
    """The row of a client that does not know a member that the servers have added to an enum."""

    name: OldName


@pytest.mark.parametrize(
    ("kind", "expected"),
    [
        (list[Renamed], NOTHING),
        (list[Retyped], NOTHING),
        (dict[str, Model], NOTHING),
        (list[str], NOTHING),
        (list[Extended], [Extended("llama")]),
        (list[Reduced], [Reduced("llama")]),
        (list[Declared], [Declared("llama")]),
    ],
    ids=["renamed", "retyped", "mapping", "strings", "new field", "removed field", "former name"],
)
async def test_a_result_that_no_longer_fits_its_type_is_ignored(
    autojump_clock, cluster, tmp_path, monkeypatch, caplog, kind, expected
):
    await save(cluster, tmp_path)
    monkeypatch.setitem(Models.listed.__annotations__, "return", kind)
    async with cluster.connect("s1", cache_dir=tmp_path) as client:
        assert expected == await first(client.watch_saved(Models.listed))
    assert (expected == NOTHING) == ("no longer fits its type" in caplog.text)


async def test_a_saved_result_may_have_an_enum_member_of_newer_servers(
    autojump_clock, cluster, tmp_path
):
    def listed(_self, prefix: str = "") -> list[Older]:
        raise NotImplementedError(prefix)  # the servers run their own method of this name

    async with (
        cluster.connect("s1", cache_dir=tmp_path) as client,
        client.keep(Models.announce, LLAMA),
    ):
        answer = await anext(client.watch_saved(listed))
    await cluster.crash("s1")
    async with cluster.connect("s1", cache_dir=tmp_path) as client:
        assert answer == await first(client.watch_saved(listed))


async def test_a_denial_deletes_the_saved_result(autojump_clock, tmp_path):
    def with_token(token):
        acl = AccessConfig(enabled=True, default_policy="deny", initial_management=token)
        return open_cluster(Models, servers=1, clients=0, configure=partial(evolve, acl=acl))

    async with with_token("revoked") as cluster:
        await save(cluster, tmp_path, "revoked")
    assert 1 == len(list(tmp_path.iterdir()))
    async with (
        with_token("other") as cluster,
        cluster.connect("s1", cache_dir=tmp_path, token="revoked") as client,
    ):
        with pytest.raises(Denied):
            await anext(client.watch_saved(Models.listed))
    assert [] == list(tmp_path.iterdir())


async def test_an_error_of_the_query_deletes_the_saved_result(autojump_clock, cluster, tmp_path):
    async with cluster.connect("s1", cache_dir=tmp_path) as client:
        watch = client.watch_saved(Queries.count)
        await anext(watch)
        await trio.sleep(2)
        assert 1 == len(list(tmp_path.iterdir()))
        await client.do(Models.close, is_closed=True)
        with pytest.raises(Refused):
            await anext(watch)
    assert [] == list(tmp_path.iterdir())


async def test_a_server_without_a_leader_does_not_replace_the_saved_result(
    autojump_clock, tmp_path
):
    """That server has missed the row."""
    async with open_cluster(Models, clients=0) as cluster:
        connect = partial(cluster.connect, "s1", "s2", "s3", cache_dir=tmp_path)
        await cluster.crash("s3")
        async with connect() as client:
            await client.do(Models.announce, LLAMA, Holder("holder"))
            assert [LLAMA] == await anext(client.watch_saved(Models.listed))
        await crash(cluster, "s1", "s2")
        await restart(cluster, "s3")
        async with connect() as client:
            watch = client.watch_saved(Models.listed)
            assert ([LLAMA], NOTHING) == (await first(watch), await first(watch))


def test_asyncio_and_threads_save_a_result_and_start_from_it(tmp_path, monkeypatch):
    config = catalog.AgentConfig.dev(bind="127.0.0.1:0")

    async def with_asyncio(prefix):
        async with catalog.aio.connect(address, Models, cache_dir=tmp_path) as client:
            watch = client.watch_saved(Models.listed, prefix)
            return await anext(watch), watch.from_disk, watch.connected

    def in_thread(prefix):
        with catalog.blocking.connect(address, Models, cache_dir=tmp_path) as client:
            watch = client.watch_saved(Models.listed, prefix)
            return next(watch), watch.from_disk, watch.connected

    with (
        catalog.blocking.open_catalog(config, Models()) as server,
        server.keep(Models.announce, LLAMA),
    ):
        address = server.address
        assert ([LLAMA], False, True) == asyncio.run(with_asyncio("l")) == in_thread("ll")
    monkeypatch.setattr("catalog._client.saved_lists.FIRST_ANSWER_SECONDS", 0.05)
    assert ([LLAMA], True, False) == asyncio.run(with_asyncio("ll")) == in_thread("l")


def test_a_reader_whose_timeout_is_shorter_than_the_load_gets_the_result(tmp_path, monkeypatch):
    """A large result takes as long to decode as a slow disk takes to read."""
    read_bytes = Path.read_bytes

    def read_slowly(path):
        time.sleep(0.2)
        return read_bytes(path)

    async def poll():
        async with catalog.aio.connect(address, Models, cache_dir=tmp_path) as client:
            watch = client.watch_saved(Models.listed)
            for _ in range(200):
                with suppress(TimeoutError):
                    return await asyncio.wait_for(anext(watch), 0.05), watch.from_disk
        return NOTHING

    config = catalog.AgentConfig.dev(bind="127.0.0.1:0")
    with catalog.blocking.open_catalog(config, Models()) as server:
        address = server.address
        assert ([], False) == asyncio.run(poll())
    monkeypatch.setattr("catalog._client.saved_lists.FIRST_ANSWER_SECONDS", 0.05)
    monkeypatch.setattr(Path, "read_bytes", read_slowly)
    assert ([], True) == asyncio.run(poll())
