"""Nothing that a call opens or sets outlives it, and no use of `self.db` stops a server."""

from __future__ import annotations

import gc
import sqlite3
import time
from contextlib import closing
from copy import deepcopy
from typing import Any

import cbor2
import pytest
import trio

from quorum import ConfigError, Failed, command, encode, migration
from quorum.sqlite import calls, connection, import_file, writer
from quorum.testing import open_cluster
from tests.quorum.sqlite.shop import ADD, ENDLESS, Shop, apply, names, run, select, start

ROWS = "SELECT name FROM items"

USES: dict[str, Any] = {
    "open cursor": lambda db: db.execute(ROWS),
    "open write": lambda db: db.execute("UPDATE items SET name = name RETURNING id"),
    "collected cursor": lambda db: half_collected(db, ROWS),
    "open blob": lambda db: db.blobopen("items", "name", 1, readonly=True),
    "written blob": lambda db: db.blobopen("items", "name", 1, readonly=True).write(b"x"),
    "pragma": lambda db: db.execute("PRAGMA case_sensitive_like = ON"),
    "order": lambda db: db.execute("PRAGMA reverse_unordered_selects = ON"),
    "attach": lambda db: db.execute("ATTACH ':memory:' AS other"),
    "temporary table": lambda db: db.executescript("CREATE TEMP TABLE items (name)"),
    "savepoint": lambda db: db.execute("SAVEPOINT forgotten"),
    "commit": lambda db: db.executescript("COMMIT; BEGIN"),
    "function": lambda db: db.create_function("upper", 1, str),
    "authorizer": lambda db: db.set_authorizer(lambda *_: sqlite3.SQLITE_DENY),
    "progress": lambda db: db.set_progress_handler(lambda: True, 1),
    "limit": lambda db: db.setlimit(sqlite3.SQLITE_LIMIT_SQL_LENGTH, 1),
    "isolation": lambda db: setattr(db, "isolation_level", None),
    "factory": lambda db: setattr(db, "text_factory", bytes),
    "interrupt": lambda db: (db.execute(ROWS), db.interrupt()),
    "close": lambda db: db.close(),
}

PROBE = (
    "SELECT upper(name) FROM items WHERE name LIKE '%X' "
    "AND NOT EXISTS (SELECT 1 FROM pragma_table_list WHERE schema = 'other')"
)

KEPT: list[Any] = []


def half_collected(db: sqlite3.Connection, sql: str) -> None:
    """Leave a cursor open without its weak references, as a collection in another thread can."""

    class Cycle(list[Any]):
        def __del__(self) -> None:
            KEPT.append(self)

    cycle = Cycle([db.execute(sql)])
    cycle.append(cycle)
    del cycle
    gc.collect(1)


class Careless(Shop):
    """Keeps what it has opened, as a reference cycle does until the next garbage collection."""

    @command
    def use(self, how: str) -> None:
        """Use the connection in a command."""
        self.ask(how)

    def ask(self, how: str) -> None:
        """Use the connection, and ignore a refusal."""
        try:
            KEPT.append(USES[how](self.db))
        except sqlite3.Error as error:
            KEPT.append(error)


@pytest.mark.parametrize("in_query", [False, True])
@pytest.mark.parametrize("how", USES)
def test_no_use_of_the_connection_affects_a_later_call(tmp_path, how, in_query):
    """Later commands are applied, and later queries see them, with the usual settings."""
    machine = start(tmp_path, Careless)
    apply(machine, 1, run(ADD("ax"), ADD("bx"), ADD("cx")))
    if in_query:
        machine.machine.look(lambda shop: shop.ask(how))
    else:
        apply(machine, 2, encode(Careless.use, how))
    (result,) = apply(machine, 3, run(ADD("dx"), PROBE))
    assert [["AX"], ["BX"], ["CX"], ["DX"]] == cbor2.loads(result) == select(machine, PROBE)
    KEPT.clear()
    machine.close()


def test_a_connection_is_useless_after_its_call(tmp_path):
    """A library that keeps it cannot write outside a command."""
    machine = start(tmp_path)
    for db in (machine.machine.state.db, machine.machine.look(lambda shop: shop.db)):
        with pytest.raises(sqlite3.ProgrammingError, match="has ended"):
            db.execute(ADD("a"))
    machine.close()


def test_a_connection_that_was_kept_is_useless_in_the_next_call():
    """Else it would work until a server replaces its connection, and then fail only there."""
    kept = []

    class Keeping(Shop):
        @command
        def add_by_first(self, name: str) -> None:
            kept.append(self.db)
            kept[0].execute(ADD(name))

    machine = start(kind=Keeping)
    *_, result = apply(machine, 1, *(encode(Keeping.add_by_first, name) for name in "ab"))
    assert "has ended" in result.reason
    db = machine.machine.look(lambda shop: shop.db)
    with pytest.raises(sqlite3.ProgrammingError, match="has ended"):
        machine.machine.look(lambda _: db.execute(ROWS))
    assert ["a"] == names(machine)


def test_a_method_that_was_kept_is_useless_in_the_next_call():
    """It must not lead past the handle to the connection."""
    kept = []

    class Keeping(Shop):
        @command
        def add_by_first(self, name: str) -> None:
            kept.append(self.db.execute)
            kept[0](ADD(name))

    machine = start(kind=Keeping)
    *_, result = apply(machine, 1, *(encode(Keeping.add_by_first, name) for name in "ab"))
    assert "has ended" in result.reason
    assert ["a"] == names(machine)


def test_a_command_that_copies_its_object_fails():
    """The copy would wait for ever for the end of the command, on all servers."""

    class Copying(Shop):
        @command
        def copy(self) -> None:
            deepcopy({"shop": self})

    machine = start(kind=Copying)
    result, _ = apply(machine, 1, encode(Copying.copy), run(ADD("a")))
    assert "cannot copy its Database" in result.reason
    assert ["a"] == names(machine)


@pytest.mark.parametrize(
    "statement",
    [ENDLESS, f"INSERT INTO codes {ENDLESS}", ENDLESS.replace("count(*)", "i")],
    ids=["read", "write", "rows"],
)
@pytest.mark.parametrize("catch", [False, True])
def test_an_endless_statement_fails_only_its_command(monkeypatch, statement, catch):
    """The other commands of the run are kept."""
    monkeypatch.setattr(writer, "STEPS_MAX", 400_000)
    machine = start()
    endless = run(ADD("lost"), statement, catch=catch)
    _, result, _ = apply(machine, 1, run(ADD("a")), endless, run(ADD("b")))
    assert "was stopped after 400,000 steps" in result.reason
    assert ["a", "b"] == names(machine)


def restore_into(db: sqlite3.Connection) -> None:
    """Overwrite the database with an empty one."""
    with closing(sqlite3.connect(":memory:")) as other:
        other.backup(db)


@pytest.mark.parametrize(
    "bypass",
    [
        sqlite3.Cursor,
        lambda db: sqlite3.Cursor(db.cursor().connection),
        lambda db: sqlite3.Connection.execute(db, "DELETE FROM items"),
        sqlite3.Connection.close,
        restore_into,
    ],
    ids=["cursor", "connection of a cursor", "execute", "close", "backup"],
)
def test_a_way_around_the_checks_fails_only_its_call(bypass):
    """The steps and errors of such a statement would not be watched, and could stop all servers."""

    class Bypassing(Shop):
        @command
        def bypass(self) -> None:
            self.add("lost")
            bypass(self.db)

    machine = start(kind=Bypassing)
    _, result, _ = apply(machine, 1, run(ADD("a")), encode(Bypassing.bypass), run(ADD("b")))
    assert result.reason.startswith("TypeError")
    with pytest.raises(TypeError, match="Handle"):
        machine.machine.look(lambda shop: bypass(shop.db))
    assert ["a", "b"] == names(machine)


def test_libraries_take_the_handle_for_a_connection():
    """It is also the connection of its cursors, and has none of our own attributes."""

    def query(shop: Shop) -> None:
        assert isinstance(shop.db, sqlite3.Connection)
        with shop.db as db:
            assert db is shop.db is db.execute(ROWS).connection
        assert not hasattr(db, "run")
        assert -1 == getattr(db, "autocommit", -1)  # sqlite-utils refuses any other mode

    start().machine.look(query)


def test_only_a_query_can_dump_the_database():
    """The refusal in a command says so."""

    class Dumping(Shop):
        @command
        def dump(self) -> list[str]:
            return list(self.db.iterdump())

    machine = start(kind=Dumping)
    _, result = apply(machine, 1, run(ADD("a")), encode(Dumping.dump))
    assert "iterdump are for queries" in result.reason
    assert "VALUES(1,'a')" in machine.machine.look(lambda shop: "".join(shop.db.iterdump()))


def test_a_prepared_connection_that_was_kept_sets_nothing():
    """The function would exist only until this server restarts."""
    kept = []

    class Keeping(Shop):
        @classmethod
        def prepare_connection(cls, db: sqlite3.Connection) -> None:
            kept.append(db)

    start(kind=Keeping)
    with pytest.raises(ConfigError, match="create_function"):
        kept[-1].create_function("late", 0, int)


def test_a_function_that_runs_sql_does_not_lift_the_limit_of_steps(monkeypatch):
    """Else the steps would count for its statements, each of which is short."""
    monkeypatch.setattr(writer, "STEPS_MAX", 100_000)

    class Nested(Shop):
        @classmethod
        def prepare_connection(cls, db: sqlite3.Connection) -> None:
            db.create_function("lookup", 1, lambda i: db.execute("SELECT ?", (i,)).fetchone()[0])

    long = f"""
        WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT lookup(i) + 1 FROM n WHERE i < 1000)
        SELECT sum({" + ".join(["i"] * 300)}) FROM n
    """
    (result,) = apply(start(kind=Nested), 1, run(long))
    assert "was stopped after 100,000 steps" in result.reason


@pytest.mark.parametrize("catch", [False, True])
def test_a_collation_that_raises_fails_only_its_command(catch):
    """While rows are fetched, `sqlite3` would raise `SystemError`, which stops a server."""

    class Numbers(Shop):
        @classmethod
        def prepare_connection(cls, db: sqlite3.Connection) -> None:
            db.create_collation("number", lambda left, right: int(left) - int(right))

    machine = start(kind=Numbers)
    compare = run(ADD("2"), ADD("x"), f"{ROWS} WHERE name > '0' COLLATE number", catch=catch)
    _, result = apply(machine, 1, run(ADD("1")), compare)
    assert "the collation number has raised ValueError" in result.reason
    assert ["1"] == names(machine)


def test_an_open_cursor_locks_a_table_only_for_its_own_command():
    """That stops no server, and one that has restarted since gets the same results."""

    class Locking(Shop):
        @command
        def lock(self, *, drop: bool) -> None:
            half_collected(self.db, ROWS)
            if drop:
                self.db.execute("DROP TABLE codes")

    machine = start(kind=Locking)
    _, result = apply(machine, 1, run(ADD("a"), ADD("b")), encode(Locking.lock, drop=True))
    assert "table is locked" in result.reason
    _, result = apply(machine, 3, encode(Locking.lock, drop=False), run("DROP TABLE codes"))
    assert not isinstance(result, Failed)
    KEPT.clear()


@pytest.mark.parametrize("first", ["", "SELECT 1 UNION ALL"])
@pytest.mark.parametrize("rows", [10, 30_000])
def test_text_that_a_collation_cannot_get_fails_only_its_command(first, rows):
    """`sqlite3` reports that in several ways, also as an interrupt."""

    class Sorted(Shop):
        @classmethod
        def prepare_connection(cls, db: sqlite3.Connection) -> None:
            db.create_collation("length", lambda left, right: len(left) - len(right))

    compare = f"""
        WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {rows})
        {first} SELECT count(*) FROM n WHERE CAST(x'e9' AS TEXT) || i > '' COLLATE length
    """
    machine = start(kind=Sorted)
    _, result = apply(machine, 1, run(ADD("a")), run(ADD("b"), compare))
    assert "utf-8" in result.reason.lower()
    assert ["a"] == names(machine)


@pytest.mark.parametrize("call", ["plain(1)", "total_of(1)", "running(1) OVER ()"])
def test_an_error_of_the_machine_in_a_function_is_no_result(call):
    """Else the command would fail only on this server, which would go on without its rows."""

    def fail(*_: object) -> None:
        raise OSError(24, "Too many open files")

    class Failing(Shop):
        @classmethod
        def prepare_connection(cls, db: sqlite3.Connection) -> None:
            kind = type("Total", (), {"step": fail})
            db.create_function("plain", 1, fail)
            db.create_aggregate("total_of", 1, kind)
            db.create_window_function("running", 1, kind)

    with pytest.raises(OSError, match="Too many open files"):
        apply(start(kind=Failing), 1, run(f"SELECT {call}", catch=True))


@pytest.mark.parametrize(
    ("opened", "blocked"),
    [
        ("SELECT * FROM boxes", "UPDATE boxes SET high = 2"),
        ("UPDATE items SET id = id RETURNING id", "SAVEPOINT other"),
    ],
)
def test_a_cursor_that_is_in_its_own_way_fails_only_its_command(opened, blocked):
    """SQLite reports that as a lock, which would stop a server."""

    class Blocking(Shop):
        @command
        def block(self) -> None:
            cursor = self.db.execute(opened)
            self.db.execute(blocked)
            cursor.close()

    boxes = "CREATE VIRTUAL TABLE boxes USING rtree(id, low, high)"
    fill = run(ADD("a"), boxes, "INSERT INTO boxes VALUES (1, 0, 1), (2, 0, 1)")
    _, result = apply(start(kind=Blocking), 1, fill, encode(Blocking.block))
    assert "fetch all rows of its other statements first" in result.reason


def test_a_function_that_commands_would_not_call_is_refused():
    """Only queries would get the application's `random`."""

    class Dice(Shop):
        @classmethod
        def prepare_connection(cls, db: sqlite3.Connection) -> None:
            db.create_function("RANDOM", 0, lambda: 4)

    with pytest.raises(ConfigError, match="the name RANDOM for a function"):
        start(kind=Dice)


def test_a_cursor_can_have_only_the_class_of_sqlite3():
    """The errors and steps of another class would not be watched."""

    def query(shop: Shop) -> None:
        assert [(1,)] == shop.db.cursor(sqlite3.Cursor).execute("SELECT 1").fetchall()
        shop.db.cursor(type("Own", (sqlite3.Cursor,), {}))

    with pytest.raises(sqlite3.NotSupportedError, match="cannot have its own class"):
        start().machine.look(query)


def test_a_call_cannot_add_an_attribute_to_its_connection():
    """Later calls would see it, except on a server that has restarted."""

    class Marking(Shop):
        @command
        def mark(self) -> None:
            self.db.is_marked = True  # type: ignore[attr-defined]

    machine = start(kind=Marking)
    (result,) = apply(machine, 1, encode(Marking.mark))
    assert "no attribute 'is_marked'" in result.reason
    with pytest.raises(AttributeError, match="is_marked"):
        machine.machine.look(lambda shop: setattr(shop.db, "is_marked", True))


def test_an_endless_query_ends_without_a_timeout(monkeypatch):
    """So it cannot block the event loop or a thread for ever."""
    monkeypatch.setattr(connection, "QUERY_STEPS_MAX", 400_000)
    monkeypatch.setattr("quorum.sqlite.files.QUERY_STEPS_MAX", 400_000)
    with pytest.raises(sqlite3.NotSupportedError, match="was stopped"):
        select(start(), ENDLESS)


def test_the_limit_of_steps_does_not_depend_on_what_a_connection_has_run_before(monkeypatch):
    """A server that has just restarted stops the same commands as one with cached statements."""
    monkeypatch.setattr(writer, "STEPS_MAX", 400_000)

    class Counting(Shop):
        @command
        def count(self, last: int) -> None:
            count = ENDLESS.replace("i FROM n", "i + 1 FROM n WHERE i < ?")
            self.db.execute(f"{count} LIMIT 1", (15_000,))  # so the next one always runs only once
            self.db.execute(count, (last,))

    running = start(kind=Counting)
    commands = [encode(Counting.count, last) for last in range(24_000, 36_000, 1000)]
    outcomes = apply(running, 1, *commands)
    assert {False, True} == {isinstance(each, Failed) for each in outcomes}
    assert outcomes == [apply(start(kind=Counting), 1, each)[0] for each in commands]


def test_one_method_prepares_the_connections_of_commands_queries_and_copies(tmp_path):
    """Its functions, collations and row factory survive restarts and snapshots."""

    class Prepared(Shop):
        schema = f"""{Shop.schema}
            CREATE TABLE t (a TEXT COLLATE backwards, b AS (twice(a)) STORED)
        """

        @classmethod
        def prepare_connection(cls, db: sqlite3.Connection) -> None:
            db.create_function("twice", 1, lambda text: 2 * text, deterministic=True)
            db.create_collation("backwards", lambda a, b: (a < b) - (a > b))
            db.row_factory = sqlite3.Row

    machine = start(tmp_path, Prepared)
    apply(machine, 1, run("INSERT INTO t VALUES ('a'), ('b')"))
    machine.restore(machine.snapshot())
    machine.close()
    machine = start(tmp_path, Prepared)
    apply(machine, 2, run("INSERT INTO t VALUES (twice('c'))"))
    query = "SELECT * FROM t ORDER BY a"
    found = machine.machine.look(lambda it: [row["b"] for row in it.db.execute(query)])
    assert ["cccc", "bb", "aa"] == found
    assert b"".join(machine.state_digest())
    machine.close()


def preparing(step: Any) -> Any:
    """Return a shop that runs a script or a function on each connection."""

    class Prepared(Shop):
        @classmethod
        def prepare_connection(cls, db: sqlite3.Connection) -> None:
            if callable(step):
                step(db)
            else:
                db.executescript(step)

    return Prepared


REFUSED_USES = ("authorizer", "progress", "limit", "isolation", "factory", "close")


@pytest.mark.parametrize(
    "step",
    [
        *("PRAGMA journal_mode = DELETE", "PRAGMA locking_mode = EXCLUSIVE"),
        *("PRAGMA max_page_count = 20", "PRAGMA legacy_alter_table = ON", "PRAGMA of_tomorrow"),
        *("ATTACH ':memory:' AS other", "CREATE TEMP VIEW v AS SELECT 1", "CREATE TABLE t (a)"),
        *("BEGIN", "SELECT name FROM sqlite_schema", "PRAGMA foreign_keys = OFF"),
        *(pytest.param(USES[how], id=how) for how in REFUSED_USES),
    ],
)
def test_a_preparation_that_is_not_known_to_be_safe_is_refused_at_the_start(tmp_path, step):
    """Such settings would stop all servers later, or make them differ."""
    with pytest.raises(ConfigError, match="`prepare_connection` must not use"):
        start(tmp_path, preparing(step))
    with closing(sqlite3.connect(tmp_path / "app.sqlite")) as db:
        db.executescript(Shop.schema)
    with pytest.raises(ConfigError, match="`prepare_connection` must not use"):
        import_file(tmp_path / "app.sqlite", tmp_path / "backup", preparing(step))


def test_a_preparation_may_choose_the_use_of_memory_and_call_functions():
    """Some extensions are set up by a `SELECT`."""
    script = "PRAGMA cache_size = 77; PRAGMA TEMP_STORE = FILE; SELECT abs(1)"
    machine = start(kind=preparing(script))
    apply(machine, 1, run(ADD("a")))
    machine.restore(machine.snapshot())
    assert [[77, 1]] == select(machine, "SELECT * FROM pragma_cache_size, pragma_temp_store")


@pytest.mark.parametrize("value", ["ON", "1", "'true'"])
def test_a_preparation_may_switch_on_foreign_keys_and_recursive_triggers(value):
    """The first is a habit. A full-text index needs the second to learn of a `REPLACE`."""
    script = f"PRAGMA foreign_keys = {value}; PRAGMA recursive_triggers = ON"
    machine = start(kind=preparing(script))
    trigger = "CREATE TRIGGER t AFTER DELETE ON items BEGIN INSERT INTO codes VALUES (1); END"
    apply(machine, 1, run(trigger, ADD("a"), "REPLACE INTO items VALUES (1, 'b')"))
    assert [["1"]] == select(machine, "SELECT * FROM codes")


def test_no_command_loads_an_extension():
    """It would stay on this connection, but not on that of a server that restarts."""

    def enable(db: sqlite3.Connection) -> None:
        if hasattr(db, "enable_load_extension"):
            db.enable_load_extension(True)

    (result,) = apply(start(kind=preparing(enable)), 1, run("SELECT load_extension('missing')"))
    assert result.reason.endswith(("not authorized", "no such function: load_extension"))


async def test_only_the_leader_sets_the_time_back(autojump_clock, monkeypatch, caplog):
    """A command that has waited does not. So a wrong clock does not stop the time for ever."""

    async def time_at(seconds: int) -> int:
        with monkeypatch.context() as patch:
            patch.setattr(calls, "time_ns", lambda: seconds * 10**9)
            ((text,),) = await shop.do(Shop.run, ["SELECT strftime('%s')"])
        return int(text)

    async with open_cluster(Shop) as cluster:
        shop, now = cluster.replicas["n1"], 10**9
        monkeypatch.setattr(calls, "time_ns", lambda: now * 10**9)
        await shop.do(Shop.add, "a")
        await trio.sleep(2)
        assert [now, 2 * now] == [await time_at(now - 3600), await time_at(2 * now)]
        await trio.sleep(2)
        assert now == await time_at(now)
        assert "CURRENT_TIMESTAMP goes back" in caplog.text


@pytest.mark.usefixtures("one_old_server")
async def test_commands_and_migrations_have_the_time_of_their_proposer(autojump_clock, monkeypatch):
    """It is equal on all servers and in a replay. A slightly late clock sets nothing back."""

    class Dated(Shop):
        @migration(2)
        def stamp(self) -> None:
            self.db.execute("INSERT INTO items (name) VALUES (CURRENT_TIMESTAMP)")

    forms = ["CURRENT_TIMESTAMP", "datetime('NOW')", "datetime()", "strftime('%Y-%m-%d %H:%M:%S')"]
    forms += ["CURRENT_DATE || ' ' || CURRENT_TIME", "datetime('now', '+0 days')"]
    monkeypatch.setattr(calls, "time_ns", lambda: 10**18)
    async with open_cluster(Dated) as cluster:
        shop = cluster.replicas["n1"]
        for form in forms:
            await shop.do(Shop.run, [f"INSERT INTO items (name) VALUES ({form})"])
            monkeypatch.setattr(calls, "time_ns", lambda: 10**18 - 5 * 10**9)
        monkeypatch.setattr(calls, "time_ns", lambda: 10**18 + 86_400 * 10**9)
        await shop.server.upgrade(2)
        monkeypatch.setattr(calls, "time_ns", time.time_ns)
        await cluster.stop("n2")
        await cluster.start("n2")
        expected = ["2001-09-09 01:46:40"] * len(forms) + ["2001-09-10 01:46:40"]
        assert [expected] * 3 == [each.names() for each in await cluster.settle()]


def test_the_schema_cannot_read_the_clock():
    """Each server runs it at its own first start."""

    class Early(Shop):
        schema = f"{Shop.schema} INSERT INTO codes VALUES (CURRENT_TIMESTAMP)"

    with pytest.raises(ConfigError, match="cannot read the clock"):
        start(kind=Early)
