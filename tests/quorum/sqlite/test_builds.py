"""All servers apply a command with the same build of SQLite, and can move to a new one."""

from __future__ import annotations

import math
import os
import sqlite3
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
import trio

import quorum.blocking
from quorum import Config, ConfigError, MachineTooOld, Members, Unavailable
from quorum.bench.cluster import free_ports
from quorum.cli.app import main
from quorum.sqlite import builds, calls, functions
from tests.quorum.sqlite.shop import (
    NAMES,
    DiskCluster,
    Shop,
    ShopWithPrices,
    apply,
    closed,
    run,
    select,
    start_cluster,
    until,
)
from tests.quorum.sqlite.shop import start as start_machine

ROOT = Path(__file__).resolve().parents[3]

OTHER_SQLITE = os.environ.get("QUORUMKIT_OTHER_SQLITE")


@pytest.fixture
async def servers(nursery, autojump_clock, monkeypatch):
    """A cluster in memory, and a function that starts or restarts its servers with a build."""
    cluster = DiskCluster(nursery, ShopWithPrices, Members(voters=NAMES), Config())

    async def start(build, *names):
        monkeypatch.setattr(calls, "own_build", lambda: build)
        for name in names:
            if name in cluster.servers:
                await cluster.stop(name)
            await cluster.start(name, members=None if name in NAMES else Members())

    return cluster, start


@pytest.mark.parametrize("odd", NAMES)
async def test_a_server_with_another_build_applies_no_command(servers, autojump_clock, odd):
    """The majority's build counts, whichever server leads. The other one says what it needs."""
    cluster, start = servers
    await start("new", odd)
    await start("old", *(equal := [name for name in NAMES if name != odd]))
    with pytest.raises(Unavailable, match="has SQLite new, but the cluster uses old"):
        await cluster.replicas[odd].do(Shop.add, "refused")
    with pytest.raises(Unavailable, match="has SQLite new"):
        await cluster.servers[odd].upgrade(2)
    await cluster.replicas[equal[0]].do(Shop.add, "pear")
    await trio.sleep(1)
    assert isinstance(cluster.failures.get(odd), MachineTooOld)
    assert "needs SQLite old, and this server has new" in str(cluster.failures[odd])
    await start("old", odd)
    assert ["pear"] == await cluster.replicas[odd].read(Shop.names)


async def test_a_cluster_without_a_majority_for_one_build_refuses_writes(servers, autojump_clock):
    """The error lists the builds."""
    cluster, start = servers
    for name in NAMES:
        await start(f"of {name}", name)
    with pytest.raises(Unavailable, match="bob has of bob"):
        await cluster.replicas["ann"].do(Shop.add, "refused")


async def test_a_pause_can_be_ended_without_a_new_build(servers, autojump_clock):
    """Writers wait meanwhile, and reads go on."""
    cluster, start = servers
    await start("old", *NAMES)
    ann = cluster.replicas["ann"]
    await ann.do(Shop.add, "before")
    await ann.do(Shop.pause_writes)
    async with trio.open_nursery() as writers:
        writers.start_soon(ann.do, Shop.add, "after")
        await trio.sleep(2)
        assert ["before"] == await ann.read(Shop.names)
        await ann.do(Shop.pause_writes, paused=False)
    assert ["before", "after"] == await ann.read(Shop.names)


async def test_a_server_that_joins_after_a_move_gets_no_command_of_the_old_build(
    nursery, tmp_path, monkeypatch
):
    """An idle cluster needs no pause. The log is dropped, so the new server gets a snapshot."""
    monkeypatch.setattr(calls, "own_build", lambda: "old")
    config = Config(campaign_at_start=True)
    cluster = await start_cluster(nursery, tmp_path, names=("ann",), config=config)
    await cluster.replicas["ann"].do(Shop.add, "old")
    await cluster.stop("ann")
    monkeypatch.setattr(calls, "own_build", lambda: "new")
    await cluster.start("ann", "bob")
    await cluster.replicas["ann"].do(Shop.add, "new")
    await until(lambda: cluster.servers["ann"].statistics().first_index > 1)
    await cluster.servers["ann"].add_member("bob")
    assert ["old", "new"] == await cluster.replicas["bob"].read(Shop.names)


@pytest.fixture
async def idle(nursery, tmp_path, monkeypatch):
    """A cluster on disk that has one item, and a function that restarts a server with a build."""
    monkeypatch.setattr(calls, "own_build", lambda: "old")
    cluster = await start_cluster(nursery, tmp_path)
    await cluster.replicas["ann"].do(Shop.add, "pear")
    for name in NAMES:
        await cluster.replicas[name].read(Shop.names)

    async def restart(name, build):
        monkeypatch.setattr(calls, "own_build", lambda: build)
        await cluster.stop(name)
        await cluster.start(name)

    return cluster, restart


def announcements(cluster):
    """Return the announced builds, as cem knows them."""
    return cluster.replicas["cem"]._session.machine.builds.announcements


async def test_a_server_with_another_build_answers_no_query_until_that_is_active(idle):
    """Its functions could give other results. A linearizable read waits for the change."""
    cluster, restart = idle
    await restart("ann", "new")
    with pytest.raises(Unavailable, match="has SQLite new, but the cluster uses old"):
        await cluster.replicas["ann"].look(Shop.names)
    await restart("bob", "new")
    assert ["pear"] == await cluster.replicas["bob"].read(Shop.names)


async def test_a_move_succeeds_if_writes_are_paused_before_each_restart(idle):
    """Each pause forgets the announcements, so a server repeats its own."""
    cluster, restart = idle
    await cluster.replicas["cem"].do(Shop.pause_writes)
    await restart("ann", "new")
    await until(lambda: announcements(cluster).get("ann") == "new")
    await cluster.replicas["cem"].do(Shop.pause_writes)
    await restart("bob", "new")
    await cluster.replicas["ann"].do(Shop.add, "plum")


async def test_a_server_that_goes_back_to_the_old_build_takes_its_announcement_back(idle):
    """Otherwise one more server with the new build would make a majority, and stop the others."""
    cluster, restart = idle
    await restart("ann", "new")
    await until(lambda: announcements(cluster).get("ann") == "new")
    await restart("ann", "old")
    await until(lambda: announcements(cluster).get("ann") != "new")


@pytest.mark.parametrize(
    "index",
    [
        "CREATE INDEX i ON t (rounded(a))",
        "CREATE INDEX i ON t (b)",
        "CREATE INDEX i ON t (a) WHERE rounded(a) = 3",
    ],
)
def test_another_build_computes_the_entries_of_indexes_again(tmp_path, monkeypatch, index):
    """With the old entries a query would miss rows, and a `DELETE` would stop all servers."""

    class Rounding(Shop):
        schema = f"CREATE TABLE t (a, b AS (rounded(a))); {index}"

        @classmethod
        def prepare_connection(cls, db: sqlite3.Connection) -> None:
            up = vars(calls)["own_build"]() == "new"
            db.create_function("rounded", 1, lambda a: int(a) + up, deterministic=True)

    monkeypatch.setattr("quorum.sqlite.writer.added_functions", lambda _: set())  # as if built in
    monkeypatch.setattr(calls, "own_build", lambda: "old")
    machine = start_machine(tmp_path, Rounding)
    apply(machine, 1, run("INSERT INTO t VALUES (2.5)"))
    machine.close()
    monkeypatch.setattr(calls, "own_build", lambda: "new")
    machine = start_machine(tmp_path, Rounding)
    query = "SELECT a FROM t INDEXED BY i WHERE rounded(a) = 3 AND b = 3"
    assert [[2.5]] == select(machine, query)
    apply(machine, 2, run("DELETE FROM t WHERE a > 0"))
    machine.close()


@pytest.mark.parametrize("expression", ["newer(name)", "name NEWER SYNTAX"])
def test_a_build_that_lacks_what_an_index_uses_says_so(tmp_path, monkeypatch, expression):
    """The usual advice is to begin with an empty directory, which would lose sound data."""
    machine = start_machine(tmp_path)
    apply(machine, 1, run("CREATE INDEX i ON items (lower(name))"))
    machine._writer.run("PRAGMA writable_schema = ON")
    definition = f"CREATE INDEX i ON items ({expression})"
    machine._writer.run("UPDATE sqlite_schema SET sql = ? WHERE name = 'i'", definition)
    machine.close()
    monkeypatch.setattr(calls, "own_build", lambda: "older")
    with (
        closing(closed(Shop)) as machine,
        pytest.raises(MachineTooOld, match="start this server with the build"),
    ):
        machine.open(tmp_path)


async def test_a_server_that_skips_an_extension_applies_no_command(nursery, autojump_clock):
    """It would fail where the others succeed. A function in Python is part of a release."""
    starting = []

    class Extended(Shop):
        @classmethod
        def prepare_connection(cls, db: sqlite3.Connection) -> None:
            db.create_function(f"of_{starting[-1]}", 0, int)
            if starting[-1] != "cem":  # an extension, too, creates functions behind our back
                db.cursor().connection.create_function("loaded", 0, int)

    cluster = DiskCluster(nursery, Extended, Members(voters=NAMES), Config())
    for name in NAMES:
        starting.append(name)
        await cluster.start(name)
    await cluster.replicas["ann"].do(Shop.run, ["INSERT INTO codes VALUES (loaded())"])
    await trio.sleep(1)
    assert ["cem"] == list(cluster.failures)
    assert "with extensions" in str(cluster.failures["cem"])


@pytest.mark.long
@pytest.mark.skipif(
    sys.platform != "linux" or not OTHER_SQLITE,
    reason="set QUORUMKIT_OTHER_SQLITE to the libsqlite3.so of another build, as .ci/run does",
)
def test_a_running_cluster_moves_between_two_real_builds(tmp_path):
    """A server that comes too early stops. After a pause all move, and no write is lost."""
    addresses = {name: f"127.0.0.1:{free_ports(1)[0]}" for name in NAMES}
    members = ",".join(f"{name}={address}" for name, address in addresses.items())
    running: dict[str, subprocess.Popen[bytes]] = {}

    def restart(name: str, library: str | None) -> None:
        if name in running:
            running[name].terminate()
            running[name].wait()
        options = ["--data-dir", str(tmp_path / name), "--name", name, "--members", members]
        serve = [sys.executable, "-m", "quorum", "serve", f"{Shop.__module__}:Shop", *options]
        environment = os.environ | {"LD_PRELOAD": library or ""}
        running[name] = subprocess.Popen(serve, cwd=ROOT, env=environment, stderr=log)
        stack.callback(running[name].wait)
        stack.callback(running[name].kill)

    def at(name: str, sql: str) -> list[list[object]]:
        with quorum.blocking.connect([addresses[name]], timeout=60) as client:
            return client.read(Shop.select, sql)

    source, written = "SELECT sqlite_source_id()", []
    with ExitStack() as stack, (tmp_path / "log").open("wb") as log:
        for name in NAMES:
            restart(name, OTHER_SQLITE if name == "cem" else None)
        shop = stack.enter_context(quorum.blocking.connect([addresses["ann"]], timeout=60))
        written.append(shop.do(Shop.add, "first"))
        assert 0 != running["cem"].wait(60)
        assert f"needs SQLite {sqlite3.sqlite_version}" in (tmp_path / "log").read_text()
        restart("cem", None)
        old = at("cem", source)
        is_done = threading.Event()

        def write() -> None:
            while not is_done.wait(0.01):
                written.append(shop.do(Shop.add, "more"))

        with ThreadPoolExecutor() as pool:
            writer = pool.submit(write)
            try:
                assert 0 == main(["sqlite", "pause", members])
                for name in NAMES:
                    at(name, source)  # it has applied all commands
                for name in NAMES:
                    restart(name, OTHER_SQLITE)
                    at(name, source)
                written.append(shop.do(Shop.add, "last"))
            finally:
                is_done.set()
            writer.result()
        for name in NAMES:
            assert old != at(name, source)
            assert [[each] for each in sorted(written)] == at(name, "SELECT id FROM items")
        assert [None] * 3 == [each.poll() for each in running.values()]


def test_a_build_that_cannot_undo_a_command_is_refused(tmp_path, monkeypatch):
    """With 3.37.0 a command that raised has kept some of its changes. 3.37.2 corrects that."""
    monkeypatch.setattr(sqlite3, "sqlite_version_info", (3, 37, 1))
    settings = {"name": "ann", "directory": tmp_path, "members": "ann=127.0.0.1:0"}
    with (
        pytest.raises(ConfigError, match=r"must be at least 3\.37\.2"),
        quorum.blocking.serve(Shop(), **settings),
    ):
        pass


def test_a_date_function_that_the_build_lacks_cannot_be_indexed(monkeypatch):
    """As `timediff` before SQLite 3.43. The table would refuse all rows from then on."""
    monkeypatch.setitem(functions._DATE_FUNCTIONS, "of_a_later_build", 0)
    with closing(start_machine()) as machine:
        (result,) = apply(machine, 1, run("CREATE INDEX i ON items (of_a_later_build(name))"))
    assert "no such function" in result.reason


def test_the_rounding_of_mathematical_functions_is_a_part_of_the_build(monkeypatch):
    """They come from the C library, which also chooses its code by the processor."""
    usual = builds.own_build.__wrapped__()

    class OtherLibrary(sqlite3.Connection):
        def __init__(self, path):
            super().__init__(path)
            self.create_function("exp", 1, lambda x: math.exp(x) + (x == 0.529) * 2**-52)

    with closing(sqlite3.Connection(":memory:")) as db:
        has_them = ("ENABLE_MATH_FUNCTIONS",) in db.execute("PRAGMA compile_options")
    assert usual == builds.own_build.__wrapped__()
    monkeypatch.setattr(sqlite3, "Connection", OtherLibrary)
    assert has_them == (usual != builds.own_build.__wrapped__())
