"""Commands of a `Database` are atomic and deterministic, and its sessions are in its file."""

from __future__ import annotations

import gc
import sqlite3

import cbor2
import pytest
from attrs import define
from hypothesis import given, settings
from hypothesis import strategies as st

from quorum import ConfigError, Failed, MachineFailed, MachineTooOld, command, encode
from quorum.machine import session_requests as requests
from quorum.machine.sessions import Sessions
from quorum.machine.state_machine import resume_version, switch_version
from quorum.objects.commands import command_of
from quorum.objects.replicated_object import with_sessions
from quorum.sqlite import Database
from quorum.testing import SimulationFailed, check_upgrade, open_cluster, simulate
from tests.quorum.sqlite.shop import (
    ADD,
    Shop,
    ShopWithPrices,
    apply,
    closed,
    names,
    run,
    select,
    start,
)


@pytest.mark.parametrize(
    ("statement", "catch"),
    [
        ("INSERT INTO codes VALUES ('x')", False),
        ("INSERT OR FAIL INTO codes VALUES ('y'), ('x')", False),
        ("INSERT OR ROLLBACK INTO codes VALUES ('x')", False),
        ("INSERT OR ROLLBACK INTO codes VALUES ('x')", True),
    ],
)
def test_a_failed_command_is_undone_and_the_others_of_its_run_are_kept(statement, catch):
    """That is so even if SQLite rolls the whole transaction back, and the command goes on."""
    machine = start()
    failing = run(ADD("lost"), statement, ADD("lost too"), catch=catch)
    first = run(ADD("a"), "INSERT INTO codes VALUES ('x')")
    results = apply(machine, 1, first, failing, run(ADD("b")), failing, run(ADD("c")))
    assert [False, True, False, True, False] == [isinstance(each, Failed) for each in results]
    assert ["a", "b", "c"] == names(machine)
    assert [["x"]] == machine.machine.look(lambda shop: shop.select("SELECT * FROM codes"))


@pytest.mark.parametrize(
    "statement",
    [
        "SELECT datetime(0, 'unixepoch', 'local' || 'time')",
        "CREATE INDEX i ON items (date(name)); INSERT INTO items (name) VALUES ('now')",
        "CREATE TABLE t (a, b AS (julianday('now'))); INSERT INTO t VALUES (1)",
        "CREATE TABLE t (a, b AS (coalesce(NULL, date(a)))); INSERT INTO t VALUES ('now')",
        "CREATE TABLE t (a, b AS (')' || [date] /**/ (a))); INSERT INTO t VALUES ('now')",
        "CREATE TABLE t (a REFERENCES items ON DELETE CASCADE); DROP TABLE items",
        "PRAGMA foreign_keys = OFF",
        "SELECT total_changes()",
        "SELECT sqlite_version()",
        "SELECT fts3_tokenizer('simple')",
        "SELECT fts5_source_id()",
        "INSERT INTO items VALUES (9223372036854775807, 'last')",
        "COMMIT",
        "RELEASE quorum_command",
        "PRAGMA synchronous = OFF",
        "PRAGMA defer_foreign_keys = ON",
        "ATTACH ':memory:' AS other",
        "CREATE TEMP TABLE t (a)",
        "CREATE TABLE temp.t (a)",
        "SELECT * FROM quorum_state",
        "DROP TABLE Quorum_State",
        "CREATE TABLE t (a REFERENCES items DEFERRABLE INITIALLY DEFERRED)",
    ],
)
def test_what_could_differ_between_servers_is_refused(statement):
    """The command fails with a reason, and has no effect."""
    machine = start()
    apply(machine, 1, run(ADD("a")))
    (result,) = apply(machine, 2, run(ADD("b"), *statement.split("; ")))
    assert result.reason.startswith("NotSupportedError: ")
    assert ["a"] == names(machine)


def test_a_default_may_read_the_clock_beside_a_generated_column_and_an_index():
    """Only their expressions must not. The name of the table is no function."""
    table = "CREATE TABLE date (b AS (abs(1)) CHECK (date(a) NOTNULL), a DEFAULT (date('now')))"
    statements = (table, "CREATE INDEX i ON date (a)", "INSERT INTO date DEFAULT VALUES")
    machine = start()
    apply(machine, 1, run(*statements))
    assert [[1, "1970-01-01"]] == select(machine, "SELECT * FROM date")


def test_the_rest_of_sql_works():
    """Dates, savepoints, foreign keys, changes of tables and the full-text search are allowed."""
    machine = start()
    results = apply(
        machine,
        1,
        run("SELECT date(86400, 'unixepoch', '+1 day'), strftime('%Y', '2001-02-03')"),
        run(ADD("a"), "SAVEPOINT s", ADD("b"), "ROLLBACK TO s", "SELECT name FROM items"),
        run("CREATE TABLE t (a REFERENCES items)", "ALTER TABLE t RENAME TO u", "ANALYZE"),
        run("CREATE INDEX i ON u (date(a))", "SELECT name FROM pragma_table_info('u')"),
        run("CREATE VIRTUAL TABLE f USING fts5(a)", "INSERT INTO f VALUES ('b c')"),
        run("SELECT a FROM f WHERE f MATCH 'c'"),
        run("INSERT INTO u VALUES (99)"),
    )
    expected = [[["1970-01-03", "2001"]], [["a"]], [], [["a"]], [], [["b c"]]]
    assert expected == [cbor2.loads(each) for each in results[:-1]]
    assert "FOREIGN KEY" in results[-1].reason
    digest = machine.state_digest()
    apply(machine, 8, run("UPDATE f SET a = 'b d'"))
    assert digest != machine.state_digest()


STATEMENTS = (
    "INSERT INTO items (name) VALUES (random() || hex(randomblob(4))) RETURNING name",
    "INSERT OR IGNORE INTO codes VALUES ('x')",
    "INSERT OR ROLLBACK INTO codes VALUES ('x')",
    "DELETE FROM codes",
    "SELECT last_insert_rowid(), changes()",
)

REQUESTS = st.one_of(
    st.builds(requests.open_request, st.sampled_from([2500, 60_000])),
    st.builds(requests.close_request, st.integers(1, 4)),
    st.builds(requests.keep_alive_request, st.integers(1, 4), st.integers(1, 2)),
    *3
    * [
        st.builds(
            requests.command_request,
            st.integers(1, 4),
            st.integers(1, 5),
            st.integers(1, 2),
            st.lists(st.sampled_from(STATEMENTS), max_size=2).map(lambda each: run(*each)),
        )
    ],
)


@pytest.mark.long
@settings(max_examples=15, deadline=None)
@given(st.lists(REQUESTS, min_size=10, max_size=25))
def test_runs_and_restores_change_no_result_no_row_and_no_session(payloads):
    """One server applies one run; another continues from its own file after each entry."""
    payloads = [requests.open_request(60_000)] * 2 + payloads
    whole, stepwise = start(sessions_max=3), start(sessions_max=3)
    results = []
    for index, payload in enumerate(payloads, 1):
        results += apply(stepwise, index, payload)
        stepwise.restore(stepwise.snapshot())
    assert apply(whole, 1, *payloads) == results
    assert whole.state_digest() == stepwise.state_digest()
    for machine in (whole, stepwise):
        machine.machine.snapshot = bytes
    assert Sessions.snapshot(whole) == Sessions.snapshot(stepwise)


def test_a_command_that_is_repeated_after_a_restart_gets_its_first_result(tmp_path):
    """The index and the sessions were committed with the row, without any sync."""
    machine = start(tmp_path)
    request = requests.command_request(1, 1, 1, encode(Shop.add, "a"))
    _, result = apply(machine, 1, requests.open_request(60_000), request)
    machine.close()
    machine = closed(Shop)
    assert 2 == machine.open(tmp_path)
    assert [result] == apply(machine, 3, request)
    assert ["a"] == names(machine)
    machine.close()


def test_a_restart_keeps_the_version_and_the_recorded_schema_of_the_commands(tmp_path):
    """A migration is committed only by the sync that stores its index."""

    class Third(ShopWithPrices):
        @command(since=3)
        def nothing(self) -> None:
            pass

    for is_synced in (False, True):
        machine = start(tmp_path, Third)
        switch_version(machine, 1, 3, 1)
        if is_synced:
            machine.sync(1)
            apply(machine, 2, machine.machine.encode_call((), command_of(Shop.add), ("a",), {}))
        machine.close()
    machine = start(tmp_path, Third)
    resume_version(machine, 3, 2)
    assert (3, True) == (machine.machine.active, machine.machine.schema.is_own)
    machine.close()


@pytest.mark.parametrize("catch", [False, True])
def test_a_full_disk_is_no_result_even_if_the_command_catches_it(tmp_path, monkeypatch, catch):
    """The machine raises, so its server stops. Nothing of the command is committed."""
    monkeypatch.setattr("quorum.sqlite.preparation._PRAGMAS", {"max_page_count"})

    class Small(Shop):
        @classmethod
        def prepare_connection(cls, db: sqlite3.Connection) -> None:
            db.execute("PRAGMA max_page_count = 20").fetchall()

    machine = start(tmp_path, Small)
    large = run(ADD("b"), "INSERT INTO codes SELECT zeroblob(1e6)", catch=catch)
    with pytest.raises(sqlite3.OperationalError, match="full"):
        apply(machine, 1, run(ADD("a")), large)
    machine.close()
    machine = closed(Shop)
    assert (1, ["a"]) == (machine.open(tmp_path), names(machine))
    machine.close()


def test_a_machine_that_a_command_has_stopped_leaves_no_lock(tmp_path):
    """The error keeps the command's cursor alive, while the same process starts the next server."""

    class Starved(Shop):
        @command
        def add(self, name: str) -> int:
            rows = self.db.execute("INSERT INTO codes VALUES (?) RETURNING code", (name,))
            raise MemoryError(rows)

    machine = start(tmp_path, Starved)
    with pytest.raises(MemoryError) as _kept:
        apply(machine, 1, encode(Shop.add, "a"))
    machine.close()
    machine = start(tmp_path)
    apply(machine, 1, encode(Shop.add, "a"))
    assert (["a"], []) == (names(machine), select(machine, "SELECT * FROM codes"))
    machine.close()


@pytest.mark.parametrize("conflict", ["ABORT", "ROLLBACK"])
def test_a_table_that_was_undone_stops_no_server(conflict):
    """The next change of the schema gets the same version as the one that created the table."""
    failing = run("CREATE TABLE t (a NOT NULL)", f"INSERT OR {conflict} INTO t VALUES (NULL)")
    machine = start()
    apply(machine, 1, failing, run("CREATE INDEX i ON items (name)"), run(ADD("a")))
    assert ["a"] == names(machine)


def test_a_table_that_a_command_locks_itself_stops_no_server():
    """SQLite reports this like a lock of another process, but all servers have the error."""

    class Careless(Shop):
        @command
        def drop(self) -> None:
            for _ in self.db.execute("SELECT * FROM items"):
                self.db.execute("DROP TABLE codes")

    machine = start(kind=Careless)
    results = apply(machine, 1, run(ADD("a"), ADD("b"), ADD("c")), encode(Careless.drop))
    assert "locked" in results[1].reason


def test_a_wrong_use_of_a_full_text_index_stops_no_server():
    """SQLite reports this as a malformed file, but all servers have the error."""
    machine = start()
    create = run("CREATE VIRTUAL TABLE words USING fts5(name, content=items)")
    delete = run("INSERT INTO words (words, rowid, name) VALUES ('delete', 1, 'a')")
    results = apply(machine, 1, create, run(ADD("a")), delete, run(ADD("b")))
    assert "malformed" in results[2].reason
    assert ["a", "b"] == names(machine)


def test_the_connection_does_not_commit_for_a_command():
    """The usual ways to end a transaction in `sqlite3` fail with the reason."""

    class Habitual(Shop):
        @command
        def save(self, *, block: bool) -> None:
            self.add("a")
            if not block:
                self.db.commit()
            with self.db:
                pass

    machine = start(kind=Habitual)
    results = apply(machine, 1, *(encode(Habitual.save, block=each) for each in (False, True)))
    assert all("return to commit" in each.reason for each in results)
    assert [] == names(machine)


def test_queries_cannot_write_and_may_use_the_clock():
    """Their connection is read-only, and has SQLite's own functions."""
    look = start().machine.look
    assert look(lambda shop: shop.select("SELECT datetime('now')"))
    with pytest.raises(sqlite3.OperationalError, match="readonly"):
        look(lambda shop: shop.select(ADD("a")))


def test_state_outside_the_database_and_a_changed_schema_are_refused(tmp_path):
    """Each would make the servers differ."""

    @define
    class WithField(Shop):
        total: int = 0

    class Changed(Shop):
        schema = f"{Shop.schema} CREATE TABLE more (a)"

    class Invalid(Shop):
        schema = "CREATE TABEL"

    with pytest.raises((AttributeError, ConfigError), match="table"):
        with_sessions(WithField())
    with pytest.raises(AttributeError, match="in a table"):
        Shop().total = 1
    with pytest.raises(ConfigError, match="syntax error"):
        start(kind=Invalid)
    start(tmp_path).close()
    changed = closed(Changed)
    with pytest.raises(MachineTooOld, match="@migration"):
        changed.open(tmp_path)
    changed.close()


@pytest.mark.long
def test_the_simulator_runs_a_database_and_finds_a_command_that_is_not_deterministic():
    """Clients, invariants and the comparison with a replay work as for other objects."""
    calls = iter(range(10**9))

    class Careless(Database):
        schema = Shop.schema

        @command
        def add(self, name: str) -> None:
            self.db.execute(ADD(f"{name}{next(calls)}"))

    def workload_for(kind):
        async def workload(client):
            name = f"{client.random.random()}"
            await client.replica.do(kind.add, name)
            assert kind is Careless or name in await client.replica.read(Shop.names)

        return workload

    def once(shop):
        assert len(shop.names()) == len(set(shop.names()))

    simulate(Shop, workload=workload_for(Shop), invariant=once, seeds=range(4))
    with pytest.raises(SimulationFailed, match="not deterministic"):
        simulate(Careless, workload=workload_for(Careless), seeds=[1])


def test_an_upgrade_can_be_rehearsed():
    """`check_upgrade` accepts a migration, and refuses an edit of the schema."""

    class Edited(Shop):
        schema = f"{Shop.schema} CREATE TABLE more (a)"

    check_upgrade(Shop, ShopWithPrices, [encode(Shop.add, "pear")])
    with pytest.raises(MachineFailed, match="in a migration"):
        check_upgrade(Shop, Edited)


async def test_a_cluster_of_databases_runs_on_a_virtual_clock(autojump_clock):
    """`open_cluster` needs no directory, restarts servers, and copies their states."""
    async with open_cluster(ShopWithPrices) as cluster:
        await cluster.replicas["n1"].do(Shop.add, "pear")
        await cluster.servers["n1"].upgrade(2)
        await cluster.stop("n2")
        await cluster.replicas["n1"].do(ShopWithPrices.set_price, "pear", 7)
        await cluster.start("n2")
        copies = await cluster.settle()
    assert [[[7]]] * 3 == [shop.select("SELECT price FROM items") for shop in copies]
    del copies
    gc.collect()  # a connection that was left open would warn now
