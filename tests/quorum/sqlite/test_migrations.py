"""A migration of a `Database` loses nothing, and stops no server."""

from __future__ import annotations

import sqlite3
import time
from typing import Any

import pytest
import trio

from quorum import CommandFailed, MachineFailed, MachineTooOld, command, migration
from quorum.core.extensions.versions import PAUSE_TIMEOUTS
from quorum.machine.state_machine import switch_version
from quorum.sqlite import calls
from quorum.testing import check_upgrade, open_cluster
from tests.quorum.sqlite.shop import (
    ADD,
    ENDLESS,
    Shop,
    apply,
    closed,
    run,
    select,
    start,
    start_cluster,
)

FAMILY = (
    ADD("pear"),
    "CREATE TABLE orders (item REFERENCES items ON DELETE CASCADE, temp, note)",
    "INSERT INTO orders VALUES (1, 2, 3)",
)

REBUILD = """
    CREATE TABLE rebuilt (id INTEGER PRIMARY KEY, name TEXT NOT NULL CHECK (name != ''));
    INSERT INTO rebuilt SELECT * FROM items;
    DROP TABLE items;
    ALTER TABLE rebuilt RENAME TO items;
"""


def release(script: str) -> Any:
    """Return a release of the shop whose migration runs this script."""

    class Next(Shop):
        @migration(2)
        def change(self) -> None:
            self.db.executescript(script)

    return Next


@pytest.mark.parametrize(
    "script",
    [
        REBUILD,
        f"PRAGMA foreign_keys = OFF; {REBUILD} PRAGMA foreign_key_check; PRAGMA foreign_keys = ON",
        f"PRAGMA foreign_keys = OFF; BEGIN; {REBUILD} COMMIT; PRAGMA foreign_keys = ON",
        """CREATE TEMP TABLE old AS SELECT id FROM items; DROP TABLE items;
        CREATE TABLE items (id INTEGER PRIMARY KEY); INSERT INTO items SELECT id FROM old;
        DROP TABLE old""",
        f"CREATE VIEW v AS SELECT * FROM items; PRAGMA legacy_alter_table = ON; {REBUILD}",
        "ALTER TABLE items ADD price INTEGER NOT NULL DEFAULT 1 CHECK (price > 0)",
        "ALTER TABLE items ADD size INTEGER AS (length(name)) NOT NULL",
        "ALTER TABLE items ADD parent INTEGER DEFAULT 1 REFERENCES items",
        "CREATE TABLE s (a INTEGER) STRICT; ALTER TABLE s ADD b TEXT",
        "ALTER TABLE items RENAME COLUMN id TO number",
        "ALTER TABLE items RENAME TO goods; ALTER TABLE goods RENAME TO items",
        "ALTER TABLE orders DROP COLUMN temp",
        "CREATE VIRTUAL TABLE f USING fts5(a); ALTER TABLE f RENAME TO g; DROP TABLE g",
    ],
)
def test_every_way_to_change_a_table_keeps_its_children(script):
    """Afterwards foreign keys are enforced again, and no pragma of the migration remains."""
    machine = start(kind=release(script))
    apply(machine, 1, run(*FAMILY))
    machine.rehearsal(2)()
    switch_version(machine, 1, 2, 2)
    assert [[1]] == select(machine, "SELECT item FROM orders")
    assert [(0,)] == machine._writer.run("PRAGMA legacy_alter_table")
    (orphan,) = apply(machine, 3, run("INSERT INTO orders (item) VALUES (99)"))
    assert "FOREIGN KEY" in orphan.reason


@pytest.mark.parametrize(
    ("script", "error", "text"),
    [
        ("CREATE UNIQUE INDEX i ON items (name)", sqlite3.IntegrityError, "UNIQUE"),
        ("DELETE FROM items", sqlite3.IntegrityError, "row 1 of orders"),
        ("ALTER TABLE items ADD a DEFAULT 0 CHECK (a > 0)", sqlite3.DatabaseError, "CHECK"),
        ("UPDATE OR ROLLBACK items SET name = NULL", sqlite3.IntegrityError, "NOT NULL"),
        ("COMMIT; ROLLBACK", sqlite3.NotSupportedError, "one transaction"),
        ("CREATE TEMP TABLE codes (code CHECK (0))", sqlite3.NotSupportedError, "temporary"),
        ("ALTER TABLE items RENAME TO old; DROP TABLE old", sqlite3.NotSupportedError, "to old"),
        (ENDLESS, sqlite3.OperationalError, "was stopped after"),
    ],
)
@pytest.mark.usefixtures("one_old_server")
async def test_a_migration_that_fails_on_the_real_data_is_rolled_back(
    autojump_clock, monkeypatch, script, error, text
):
    """`upgrade` raises its error, and all servers go on at version 1, also after a restart."""
    monkeypatch.setattr(calls, "STEPS_MAX", 0)
    async with open_cluster(release(f"DROP TABLE codes; {script}")) as cluster:
        shop = cluster.replicas["n1"]
        await shop.do(Shop.run, [*FAMILY, ADD("pear")])
        with pytest.raises(error, match=text) as raised:
            await shop.server.upgrade(2)
        assert isinstance(raised.value, CommandFailed)
        await cluster.stop("n2")
        await cluster.start("n2")
        await shop.do(Shop.run, ["INSERT INTO codes VALUES ('x')"])
        with pytest.raises(sqlite3.IntegrityError):
            await shop.do(Shop.run, ["INSERT INTO orders (item) VALUES (99)"])
        assert [["pear", "pear"]] * 3 == [each.names() for each in await cluster.settle()]
        assert {1} == {server.statistics().version for server in cluster.servers.values()}


TRIGGER = "CREATE TRIGGER Log AFTER INSERT ON items BEGIN INSERT INTO codes VALUES (new.name); END"


@pytest.mark.parametrize(
    "script", [f"{REBUILD} {TRIGGER}", f"DROP TRIGGER log; {REBUILD}", "DROP TABLE items"]
)
def test_a_rebuilt_table_loses_no_trigger_unnoticed(script):
    """Alembic forgets triggers. These scripts keep the trigger, or mean to drop it."""
    forgetful, careful = start(kind=release(REBUILD)), start(kind=release(script))
    for machine in (forgetful, careful):
        apply(machine, 1, run(TRIGGER))
    with pytest.raises(sqlite3.NotSupportedError, match="trigger log was lost"):
        forgetful.rehearsal(2)()
    careful.rehearsal(2)()
    switch_version(careful, 1, 2, 2)


@pytest.mark.parametrize(
    "user",
    [
        "CREATE VIEW user AS SELECT name FROM items",
        "CREATE TRIGGER user AFTER INSERT ON codes BEGIN DELETE FROM items; END",
    ],
)
def test_no_view_or_trigger_follows_a_table_that_is_renamed_and_dropped(user):
    """Each later use of the view, or of the trigger's table, would fail."""
    script = """
        ALTER TABLE items RENAME TO Former;
        CREATE TABLE items (id INTEGER PRIMARY KEY, name TEXT);
        DROP TABLE former;
    """
    careless = start(kind=release(script))
    careful = start(kind=release(f"PRAGMA legacy_alter_table = ON; {script}"))
    for machine in (careless, careful):
        apply(machine, 1, run(user))
    with pytest.raises(sqlite3.NotSupportedError, match="user would refer to former"):
        careless.rehearsal(2)()
    careful.rehearsal(2)()


def test_a_rebuilt_view_loses_no_trigger_unnoticed():
    """SQLite's procedure creates views again. Without its trigger a view cannot be written."""
    view = "CREATE VIEW shown AS SELECT name FROM items"
    trigger = TRIGGER.replace("AFTER INSERT ON items", "INSTEAD OF INSERT ON shown")
    script = f"DROP VIEW shown; {REBUILD} {view};"
    forgetful, *careful = (
        start(kind=release(each)) for each in (script, script + trigger, "DROP VIEW shown")
    )
    for machine in (forgetful, *careful):
        apply(machine, 1, run(view, trigger))
    with pytest.raises(sqlite3.NotSupportedError, match="trigger log was lost"):
        forgetful.rehearsal(2)()
    for machine in careful:
        machine.rehearsal(2)()


def test_a_rebuilt_table_loses_no_index_with_an_expression_unnoticed():
    """Alembic forgets these too, and a unique one is a rule for the data."""
    forgetful = start(kind=release(REBUILD))
    careful = start(kind=release(f"DROP INDEX folded; {REBUILD}"))
    for machine in (forgetful, careful):
        apply(machine, 1, run("CREATE UNIQUE INDEX folded ON items (lower(name))"))
    with pytest.raises(sqlite3.NotSupportedError, match="index folded was lost"):
        forgetful.rehearsal(2)()
    careful.rehearsal(2)()


def test_a_migration_breaks_no_virtual_table_unnoticed():
    """SQLite does not tell a full-text index of a new name. An earlier damage is no obstacle."""
    rename = "ALTER TABLE items RENAME name TO title"
    index = "CREATE VIRTUAL TABLE f USING fts5({}, content=items)".format
    forgetful, broken = start(kind=release(rename)), start(kind=release(rename))
    careful = start(kind=release(f"{rename}; DROP TABLE f; {index('title')}"))
    for machine, column in ((forgetful, "name"), (careful, "name"), (broken, "missing")):
        apply(machine, 1, run(index(column)))
    with pytest.raises(sqlite3.NotSupportedError, match="virtual table f could not be read"):
        forgetful.rehearsal(2)()
    careful.rehearsal(2)()
    broken.rehearsal(2)()


COUNTED = "CREATE TABLE {} (id INTEGER PRIMARY KEY AUTOINCREMENT)".format
COPY = "INSERT INTO {} SELECT * FROM {}".format


@pytest.mark.parametrize(
    ("script", "expected"),
    [
        (f"{COUNTED('n')}; {COPY('n', 't')}; DROP TABLE t; ALTER TABLE n RENAME TO t", 10),
        (f"ALTER TABLE t RENAME TO old; {COUNTED('t')}; {COPY('t', 'old')}; DROP TABLE old", 10),
        (f"DROP TABLE t; {COUNTED('T')}", 10),
        (f"DROP TABLE t; {COUNTED('t')}; INSERT INTO t VALUES (20); DELETE FROM t", 21),
        ("DELETE FROM sqlite_sequence", 2),
    ],
)
def test_a_rebuilt_table_does_not_use_the_ids_of_deleted_rows_again(script, expected):
    """A migration can still reset the counter on purpose."""
    machine = start(kind=release(script))
    rows = "INSERT INTO t VALUES (1), (9)", "DELETE FROM t WHERE id = 9"
    apply(machine, 1, run(COUNTED("t"), *rows))
    machine.rehearsal(2)()
    switch_version(machine, 1, 2, 2)
    apply(machine, 3, run("INSERT INTO t DEFAULT VALUES"))
    assert [[expected]] == select(machine, "SELECT max(id) FROM t")


RENEW = f"{COUNTED('n')}; DROP TABLE {{0}}; ALTER TABLE n RENAME TO {{0}}".format
RENAME = "ALTER TABLE t RENAME TO u"


@pytest.mark.parametrize("script", [f"{RENAME}; {RENEW('u')}", f"{RENEW('t')}; {RENAME}"])
def test_a_table_that_is_rebuilt_and_renamed_keeps_its_counter(script):
    """The counter was looked for only under the table's first name."""
    machine = start(kind=release(script))
    apply(machine, 1, run(COUNTED("t"), "INSERT INTO t VALUES (9)", "DELETE FROM t"))
    machine.rehearsal(2)()
    switch_version(machine, 1, 2, 2)
    apply(machine, 3, run("INSERT INTO u DEFAULT VALUES"))
    assert [[10]] == select(machine, "SELECT id FROM u")


def test_a_statement_that_a_migration_leaves_open_does_not_prevent_the_commit():
    """The rehearsal would not notice that, because it never commits."""
    kept = []

    class Careless(Shop):
        @migration(2)
        def change(self) -> None:
            kept.append(self.db.execute("UPDATE items SET name = 'x' RETURNING id"))

    machine = start(kind=Careless)
    apply(machine, 1, run(*map(ADD, "abc")))
    switch_version(machine, 1, 2, 2)
    assert [["x"]] == select(machine, "SELECT DISTINCT name FROM items")


@pytest.mark.usefixtures("one_old_server")
async def test_a_migration_is_rehearsed_on_a_backup_and_succeeds_after_a_repair(nursery, tmp_path):
    """The backup has a duplicate that the test's own commands lack."""
    unique = release(f"{REBUILD} CREATE UNIQUE INDEX i ON items (name)")
    cluster = await start_cluster(nursery, tmp_path, unique, names=("ann",))
    ann, backup = cluster.replicas["ann"], tmp_path / "backup"
    await ann.do(Shop.run, [*FAMILY, ADD("pear")])
    await ann.server.backup(backup)
    with pytest.raises(MachineFailed, match="UNIQUE"):
        check_upgrade(Shop, unique, backup=backup)
    with pytest.raises(sqlite3.IntegrityError):
        await ann.server.upgrade(2)
    await ann.do(Shop.run, ["DELETE FROM items WHERE id = 2"])
    await ann.server.backup(backup)
    check_upgrade(Shop, unique, backup=backup)
    await ann.server.upgrade(2)
    assert [[1]] == await ann.read(Shop.select, "SELECT item FROM orders")


@pytest.mark.long
async def test_a_slow_migration_keeps_its_pause_while_writers_wait(nursery, tmp_path):
    """Its rehearsal takes longer than a pause lasts without renewal. No write is lost."""

    class Slow(Shop):
        @migration(2)
        def wait(self) -> None:
            time.sleep((PAUSE_TIMEOUTS + 1) * cluster.config.election_timeout)

    cluster = await start_cluster(nursery, tmp_path, Slow)
    follower = cluster.followers(await cluster.leader())[0]
    ann, written = cluster.replicas["ann"], 0
    nursery.start_soon(follower.upgrade, 2)
    with trio.fail_after(60):
        while ann.server.statistics().version == 1:
            await ann.do(Shop.add, "pear")
            written += 1
    assert written == len(await ann.read(Shop.names))
    await cluster.replicas[follower.id].read(Shop.names)


async def test_a_new_cluster_has_the_newest_tables(autojump_clock):
    """Its first command may use a column that a migration adds."""
    async with open_cluster(release("ALTER TABLE items ADD price INTEGER")) as cluster:
        await cluster.replicas["n1"].do(Shop.run, ["INSERT INTO items VALUES (1, 'pear', 3)"])
        assert [["pear"]] * 3 == [each.names() for each in await cluster.settle()]


def test_a_database_does_not_open_with_a_release_that_lacks_a_command(tmp_path):
    """It replays no entry, so it must check the schema in its own file."""

    class WithCommand(Shop):
        @command
        def clear(self) -> None: ...

    machine = start(tmp_path, WithCommand)
    apply(machine, 1, machine.machine.encode_schema())
    machine.sync(1)
    machine.close()

    older = closed(Shop)
    with pytest.raises(MachineTooOld, match="`clear` is missing"):
        older.open(tmp_path)
    older.close()


@pytest.mark.parametrize(
    ("module", "new_key", "content"),
    [
        ("fts4", "", "codes"),
        ("fts5", "", "codes"),
        ("fts5", "id INTEGER PRIMARY KEY,", "codes"),
        ("fts5", "", "shown"),
    ],
)
def test_a_rebuild_must_not_renumber_the_content_of_a_full_text_index(module, new_key, content):
    """The table has no `INTEGER PRIMARY KEY`, and a gap in its row IDs."""
    script = f"""CREATE TABLE new ({new_key} code TEXT); INSERT INTO new (code) SELECT * FROM codes;
        DROP TABLE codes; PRAGMA legacy_alter_table = ON; ALTER TABLE new RENAME TO codes;"""
    view = "CREATE VIEW shown AS SELECT rowid, code FROM codes"
    index = f"CREATE VIRTUAL TABLE f USING {module}(code, content='{content}')"
    fill = "INSERT INTO f (f) VALUES ('rebuild')"
    forgetful, careful = start(kind=release(script)), start(kind=release(script + fill))
    for machine in (forgetful, careful):
        rows = "INSERT INTO codes (rowid, code) VALUES (2, 'a'), (3, 'b')"
        apply(machine, 1, run(rows, view, index, fill))
    with pytest.raises(sqlite3.NotSupportedError, match="index f would find wrong rows"):
        forgetful.rehearsal(2)()
    careful.rehearsal(2)()
    switch_version(careful, 1, 2, 2)
    for machine in (forgetful, careful):
        assert [["a"]] == select(machine, "SELECT code FROM f WHERE f MATCH 'a'")


def test_a_column_can_be_added_under_a_full_text_index_that_leaves_out_rows():
    """That renumbers nothing, and the command `rebuild` would add those rows."""
    machine = start(kind=release("ALTER TABLE codes ADD note"))
    index = "CREATE VIRTUAL TABLE f USING fts5(code, content='codes')"
    apply(machine, 1, run("INSERT INTO codes VALUES ('hidden')", index))
    machine.rehearsal(2)()
    switch_version(machine, 1, 2, 2)
    assert [["hidden", None]] == select(machine, "SELECT * FROM codes")
