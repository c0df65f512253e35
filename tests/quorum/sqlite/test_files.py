"""A database lives in its directory, is bounded, and moves into and out of ordinary files."""

from __future__ import annotations

import os
import sqlite3
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from itertools import count
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from quorum import (
    ConfigError,
    JournalStorage,
    MachineFailed,
    Members,
    StorageError,
    command,
    encode,
    migration,
)
from quorum.backup import restore
from quorum.cli.app import main
from quorum.sqlite import export_file, files, import_file
from quorum.testing import open_cluster
from quorum.trio.backup_file import open_backup
from tests.quorum.sqlite.shop import (
    ADD,
    Shop,
    apply,
    closed,
    names,
    run,
    select,
    start,
    start_cluster,
)

FILL = """
    WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {})
    INSERT INTO items (name) SELECT printf('%1000s', i) FROM n
""".format


@pytest.mark.skipif(sys.platform != "linux", reason="it lists the open files in /proc")
def test_large_commands_and_queries_open_no_file_outside_the_directory(tmp_path):
    """So they work with a read-only root. SQLite would spill savepoints and sorts to /tmp."""
    seen: set[str] = set()

    def note_files(value):
        paths = Path("/proc/self/fd").iterdir()
        seen.update(os.path.realpath(path) for path in paths if value.endswith("000"))
        return value

    class Watched(Shop):
        @classmethod
        def prepare_connection(cls, db: sqlite3.Connection) -> None:
            db.create_function("note_files", 1, note_files)

    machine = start(tmp_path, Watched)
    sort = "SELECT note_files(name) FROM (SELECT name FROM items ORDER BY name DESC LIMIT 9999)"
    apply(machine, 1, run(FILL(5000)), run("UPDATE items SET name = note_files(name)", sort))
    machine.machine.look(lambda shop: shop.select(sort))
    machine.close()
    assert seen
    assert not [path for path in seen if "etilqs" in path]


def test_a_tracer_that_wraps_sqlite3_connect_does_not_prevent_copies(monkeypatch, tmp_path):
    """OpenTelemetry makes that function return a proxy, which `Connection.backup` refuses."""
    monkeypatch.setattr(sqlite3, "connect", lambda *_, **__: SimpleNamespace())
    machine = start(tmp_path)
    apply(machine, 1, run(ADD("a"), "SELECT date(0)"))
    machine.sync(1)
    machine.restore(machine.snapshot())
    assert ["a"] == names(machine)
    machine.close()


def test_the_write_ahead_log_is_bounded_although_reads_always_overlap(monkeypatch, tmp_path):
    """Each read ends only after the next has begun, or is held back. None is stopped."""
    monkeypatch.setattr(files, "WAL_BYTES_MAX", 500_000)
    machine = start(tmp_path)
    apply(machine, 1, run(FILL(100)))
    largest, answers = 0, []

    def read(has_begun: threading.Event, may_end: threading.Event) -> None:
        def query(_: Shop) -> bool:
            has_begun.set()
            return may_end.wait()

        answers.append(machine.machine.look(query))

    with ExitStack() as threads:
        earlier = threading.Event()
        for index in range(2, 42):
            has_begun, may_end = threading.Event(), threading.Event()
            thread = threading.Thread(target=read, args=(has_begun, may_end))
            thread.start()
            threads.callback(thread.join)
            threads.callback(may_end.set)
            has_begun.wait(0.1)
            earlier.set()
            assert has_begun.wait(30)
            earlier = may_end
            apply(machine, index, run(f"UPDATE items SET name = printf('%1000s', {index})"))
            largest = max(largest, next(tmp_path.glob("*-wal")).stat().st_size)
    machine.close()
    assert (40, True) == (len(answers), largest < 1_500_000)


def test_one_long_read_holds_no_other_read_back(monkeypatch, tmp_path):
    """That would not shorten the write-ahead log, as during a backup."""
    monkeypatch.setattr(files, "WAL_BYTES_MAX", 100_000)
    machine = start(tmp_path)
    write = machine.export()
    for index in range(1, 5):
        apply(machine, index, run(FILL(100)))
        assert 100 * index == len(names(machine))
    write(tmp_path / "copy")
    names(machine)
    assert 0 == next(tmp_path.glob("*-wal")).stat().st_size
    machine.close()


def test_one_large_command_holds_no_read_back(monkeypatch, tmp_path):
    """It fills the write-ahead log while it runs, as `CREATE INDEX` or a migration does."""
    monkeypatch.setattr(files, "WAL_BYTES_MAX", 100_000)
    seen = []

    class Large(Shop):
        @command
        def fill(self) -> None:
            self.db.execute(FILL(5000))
            seen.append(pool.submit(names, machine).result(30))

    with ThreadPoolExecutor() as pool, closing(start(tmp_path, Large)) as machine:
        apply(machine, 1, encode(Large.fill))
        assert ([[]], 5000) == (seen, len(names(machine)))
        assert 0 == next(tmp_path.glob("*-wal")).stat().st_size


@pytest.mark.skipif(sys.platform == "win32", reason="an open file cannot be deleted there")
def test_a_server_stops_if_its_write_ahead_log_was_deleted(tmp_path):
    """Its commits would go to a file without a name, and a crash would lose them."""
    with closing(start(tmp_path)) as machine:
        apply(machine, 1, run(ADD("pear")))
        next(tmp_path.glob("*-wal")).unlink()
        with pytest.raises(MachineFailed, match="has deleted"):
            apply(machine, 2, run(ADD("plum")))
    with closing(start(tmp_path)) as machine:
        assert ["pear"] == names(machine)


@pytest.mark.skipif(sys.platform == "win32", reason="a symbolic link needs a privilege there")
def test_a_database_behind_a_symbolic_link_does_not_stop_its_server(tmp_path):
    """SQLite keeps the write-ahead log beside the link's target, so it only seems to be missing."""
    directory, target = tmp_path / "state", tmp_path / "on-another-disk.sqlite"
    directory.mkdir()
    with closing(start(directory)) as machine:
        apply(machine, 1, run(ADD("pear")))
    (file,) = directory.glob("*.sqlite")
    file.symlink_to(file.rename(target))
    with closing(start(directory)) as machine:
        apply(machine, 2, run(ADD("plum")))
        assert ["pear", "plum"] == names(machine)


@pytest.mark.parametrize("name", ["database-1.bak", "database-old.sqlite", "database-02.sqlite"])
def test_a_copy_beside_the_database_is_left_alone(tmp_path, name):
    """Neither a start nor a snapshot deletes a name that no server gives."""
    with closing(start(tmp_path)) as machine:
        apply(machine, 1, run(ADD("pear")))
    (tmp_path / name).write_text("a copy")
    with closing(start(tmp_path)) as machine:
        machine.restore(machine.snapshot())
        assert ["pear"] == names(machine)
    assert {name, "database-2.sqlite"} == {path.name for path in tmp_path.iterdir()}


def test_a_copy_that_is_named_by_its_date_does_not_replace_the_database(tmp_path):
    """Its number is the highest, so it would be taken for the newest snapshot."""
    start(tmp_path).close()
    copy = tmp_path / "database-20260131.sqlite"
    copy.write_bytes((tmp_path / "database-1.sqlite").read_bytes())
    with pytest.raises(ConfigError, match="move the copy"):
        start(tmp_path)
    assert {copy.name, "database-1.sqlite"} == {path.name for path in tmp_path.iterdir()}


@pytest.mark.parametrize("script", ["", "CREATE TABLE old (a)"])
def test_a_stray_file_with_a_higher_number_does_not_replace_the_database(tmp_path, script):
    """A reader that is given the name from another server creates an empty file."""
    with closing(start(tmp_path)) as machine:
        apply(machine, 1, run(ADD("pear")))
    ordinary(stray := tmp_path / "database-2.sqlite", script)
    with closing(closed(Shop)) as machine, pytest.raises(ConfigError, match=stray.name):
        machine.open(tmp_path)
    stray.unlink()
    with closing(start(tmp_path)) as machine:
        assert ["pear"] == names(machine)


def test_an_older_copy_with_a_higher_number_does_not_replace_the_database(tmp_path):
    """The log may lack what was written since, so only the database would have it."""
    start(tmp_path).close()
    copy = tmp_path / "database-2.sqlite"
    older = (tmp_path / "database-1.sqlite").read_bytes()
    with closing(start(tmp_path)) as machine:
        apply(machine, 1, run(ADD("pear")))
    copy.write_bytes(older)
    with closing(closed(Shop)) as machine, pytest.raises(ConfigError, match=copy.name):
        machine.open(tmp_path)
    copy.unlink()
    with closing(start(tmp_path)) as machine:
        assert ["pear"] == names(machine)


def test_an_ordinary_file_in_the_place_of_the_database_is_refused(tmp_path):
    """Only this server would have its rows, and it would apply the whole log on top of them."""
    ordinary(tmp_path / "database-1.sqlite", "CREATE TABLE old (a); INSERT INTO old VALUES (1)")
    with closing(closed(Shop)) as machine, pytest.raises(ConfigError, match="sqlite import"):
        machine.open(tmp_path)


def test_a_copy_has_no_free_pages_and_no_deleted_rows():
    """It is as small as the rows that are left."""
    machine = start()
    apply(machine, 1, run(ADD("secret"), FILL(1000), ADD("kept")))
    apply(machine, 2, run("DELETE FROM items WHERE name != 'kept'"))
    copy = machine.snapshot()
    assert (True, False) == (len(copy) < 40_000, b"secret" in copy)


VIRTUAL = {
    "fts5(words, content=items, content_rowid=id)": "(rowid, words) VALUES ({0}, 'a{0}')",
    "fts5(words, content='')": "(rowid, words) VALUES ({0}, 'a{0}')",
    "fts5(words)": "VALUES ('a{0}')",
    "fts4(words, content='')": "(docid, words) VALUES ({0}, 'a{0}')",
    "fts4(words)": "VALUES ('a{0}')",
    "rtree(id, low, high)": "VALUES ({0}, 0, {0})",
}


@pytest.mark.parametrize("module", VIRTUAL)
def test_digests_agree_with_any_virtual_table_however_commands_are_grouped(module):
    """They still show a row that differs."""
    commands = [run(f"CREATE VIRTUAL TABLE v USING {module}")]
    commands += [run(f"INSERT INTO v {VIRTUAL[module].format(n)}") for n in range(1, 60)]
    whole, stepwise = start(), start()
    assert {b"\x80"} == set(apply(whole, 1, *commands))
    for index, each in enumerate(commands, 1):
        apply(stepwise, index, each)
    assert whole.state_digest() == stepwise.state_digest()
    apply(whole, 99, run(f"INSERT INTO v {VIRTUAL[module].format(99)}"))
    assert whole.state_digest() != stepwise.state_digest()


async def test_a_full_text_index_does_not_end_the_comparison(autojump_clock):
    """A command that is not deterministic is reported, although the index cannot be scanned."""
    local = count()

    class Careless(Shop):
        schema = f"{Shop.schema} CREATE VIRTUAL TABLE v USING {next(iter(VIRTUAL))}"

        @command
        def stamp(self) -> None:
            self.db.execute(ADD(next(local)))

    with pytest.raises(MachineFailed):
        async with open_cluster(Careless) as cluster:
            await cluster.replicas["n1"].do(Careless.stamp)


def test_the_digest_computes_no_virtual_column():
    """One row for which its expression fails would end the comparison of all tables."""
    machine = start()
    add = "ALTER TABLE items ADD size AS (json_extract(name, '$.size'))"
    assert [b"\x80"] == apply(machine, 1, run(ADD("no JSON"), add))
    before = machine.state_digest()
    apply(machine, 2, run(ADD("{}")))
    assert before != machine.state_digest()


def test_a_command_cannot_read_the_layout_of_the_file_under_another_name():
    """The layout differs by server."""
    (result,) = apply(start(), 1, run("CREATE VIRTUAL TABLE pages USING dbstat"))
    assert "dbstat is reserved" in result.reason or "no such module" in result.reason


def test_the_digest_ignores_the_order_of_rows_and_the_tables_of_litestream():
    """It counts equal rows."""
    one, other = start(), start()
    create = "CREATE TABLE links (a, b)"
    apply(one, 1, run(create, "INSERT INTO links VALUES (1, 2), (3, 4)"))
    apply(other, 1, run(create, "INSERT INTO links VALUES (3, 4), (1, 2)"))
    other._writer.run("CREATE TABLE _litestream_seq (id INTEGER PRIMARY KEY, seq INTEGER)")
    assert one.state_digest() == other.state_digest()
    apply(other, 2, run("INSERT INTO links VALUES (1, 2), (1, 2)"))
    assert one.state_digest() != other.state_digest()


def test_the_digest_ignores_the_comments_that_a_tracer_appends():
    """OpenTelemetry's differ by server, and SQLite stores them. A string is no comment."""

    def digest(trace: str, default: str) -> object:
        machine = start()
        changes = "CREATE INDEX i ON items (name)", f"ALTER TABLE items ADD a DEFAULT '{default}'"
        apply(machine, 1, run(*(f"{each}{trace}" for each in changes)))
        return machine.state_digest()

    assert digest(" /*traceparent='1'*/", "--a") == digest("", "--a") != digest("", "--b")


def ordinary(path: Path, script: str) -> Path:
    """Write an ordinary file with the tables of the shop."""
    with closing(sqlite3.connect(path)) as db:
        db.executescript(f"{Shop.schema} {script}")
    return path


async def test_an_ordinary_file_founds_a_cluster_and_comes_out_again(nursery, tmp_path):
    """Row IDs are kept, free pages are not, and a new server gets the rows."""
    script = f"""
        PRAGMA journal_mode = WAL; {FILL(500)}; DELETE FROM items; {ADD("old")};
        INSERT INTO codes (rowid, code) VALUES (7, 'x'); CREATE TABLE bare (a);
        INSERT INTO bare (rowid, a) VALUES (9, 'y');
    """
    source, backup = ordinary(tmp_path / "app.sqlite", script), tmp_path / "backup"
    assert 0 == await trio.to_thread.run_sync(main, ["sqlite", "import", str(source), str(backup)])
    assert backup.stat().st_size < 50_000
    storage = JournalStorage(tmp_path / "ann", node="ann", cluster="shop")
    await restore(backup, storage, Members(voters=("ann",)))
    cluster = await start_cluster(nursery, tmp_path, names=("ann",))
    await cluster.start("bob")
    await cluster.replicas["ann"].do(Shop.add, "new")
    await cluster.servers["ann"].add_member("bob")
    await cluster.replicas["bob"].do(Shop.add, "newer")
    await cluster.servers["bob"].backup(backup)
    export_file(backup, tmp_path / "out.sqlite")
    with closing(sqlite3.connect(tmp_path / "out.sqlite")) as db:
        assert [("old",), ("new",), ("newer",)] == db.execute("SELECT name FROM items").fetchall()
        assert [(7, 9)] == db.execute("SELECT codes.rowid, bare.rowid FROM codes, bare").fetchall()
        assert [(1,)] == db.execute("PRAGMA auto_vacuum").fetchall()
        assert not db.execute("SELECT 1 FROM sqlite_schema WHERE name LIKE 'quorum%'").fetchall()
    with pytest.raises(FileExistsError):
        export_file(backup, source)
    with pytest.raises(StorageError, match="not an intact backup"):
        export_file(source, tmp_path / "other")


@pytest.mark.parametrize("exported", [True, False], ids=["exported", "a server's own"])
async def test_a_file_that_moves_in_again_is_not_migrated_again(nursery, tmp_path, exported):
    """A migration that converts values would succeed a second time."""

    class Shouting(Shop):
        @migration(2)
        def shout(self) -> None:
            self.db.execute("UPDATE items SET name = name || '!'")

    file = ordinary(tmp_path / "app.sqlite", ADD("pear"))
    for folder in (tmp_path / "first", tmp_path / "second"):
        folder.mkdir()
        import_file(file, folder / "in")
        storage = JournalStorage(folder / "ann", node="ann", cluster="shop")
        await restore(folder / "in", storage, Members(voters=("ann",)))
        cluster = await start_cluster(nursery, folder, Shouting, names=("ann",))
        ann = cluster.replicas["ann"]
        await ann.server.upgrade(2)
        assert ["pear!"] == await ann.read(Shop.names)
        await ann.server.backup(folder / "out")
        await cluster.stop("ann")
        export_file(folder / "out", folder / "out.sqlite")
        (file,) = folder.glob("out.sqlite" if exported else "ann/state/*.sqlite")


@pytest.mark.parametrize(
    ("script", "reason"),
    [
        ("CREATE TABLE t (a REFERENCES items); INSERT INTO t VALUES (5)", "row 1 of t"),
        ("CREATE TABLE t (a REFERENCES items DEFERRABLE INITIALLY DEFERRED)", "DEFERRED"),
        ("CREATE TABLE t (a REFERENCES gone)", "t refers to gone"),
        ("DROP TABLE items; DROP TABLE codes", "no tables"),
    ],
)
def test_a_file_that_breaks_a_rule_is_not_imported(tmp_path, script, reason):
    """Each later migration would fail, or a commit would stop the servers."""
    source = ordinary(tmp_path / "app.sqlite", script)
    with pytest.raises(ConfigError, match=reason):
        import_file(source, tmp_path / "backup")
    assert [source] == list(tmp_path.iterdir())


def imported(file: Path):
    """Return a machine with the tables of an ordinary file."""
    import_file(file, file.with_name("backup"))
    machine = start()
    with open_backup(file.with_name("backup")) as (_, chunks):
        machine.restore(b"".join(chunks))
    return machine


@pytest.mark.parametrize("columns", ["a CHECK (a > 0)", "a CHECK (a > 0), b AS (a)"])
@pytest.mark.parametrize("setting", ["auto_vacuum = INCREMENTAL", "journal_mode = WAL"])
def test_a_table_with_a_check_is_imported_with_its_row_ids(tmp_path, columns, setting):
    """A full-text index may refer to them."""
    script = f"CREATE TABLE t ({columns}); INSERT INTO t (rowid, a) VALUES (9, 1)"
    machine = imported(ordinary(tmp_path / "app.sqlite", f"PRAGMA {setting}; VACUUM; {script}"))
    assert [[9, 1]] == select(machine, "SELECT t.rowid, auto_vacuum FROM t, pragma_auto_vacuum")


def test_an_index_that_is_out_of_step_is_repaired_by_the_import(tmp_path):
    """Queries would miss the row, and its deletion would stop all servers."""
    script = f"""
        {ADD("a")}; CREATE INDEX i ON items (id); PRAGMA writable_schema = ON;
        UPDATE sqlite_schema SET sql = 'CREATE INDEX i ON items (name)' WHERE name = 'i'
    """
    machine = imported(ordinary(tmp_path / "app.sqlite", script))
    assert [[1]] == select(machine, "SELECT id FROM items WHERE name = 'a'")
    apply(machine, 2, run("DELETE FROM items WHERE id = 1"))
    assert [] == names(machine)


def test_the_import_of_a_file_whose_application_has_crashed_says_what_to_do(tmp_path):
    """SQLite only reports an attempt to write to a read-only database."""
    with closing(sqlite3.connect(ordinary(tmp_path / "app", ""))) as db:
        db.executescript(f"PRAGMA cache_size = 1; BEGIN; {FILL(500)}")
        for suffix in ("", "-journal"):
            (tmp_path / f"crashed{suffix}").write_bytes((tmp_path / f"app{suffix}").read_bytes())
    with pytest.raises(ConfigError, match="read the file once"):
        import_file(tmp_path / "crashed", tmp_path / "backup")


def test_an_exported_file_is_as_private_as_its_backup(tmp_path):
    """Both hold all the data."""
    import_file(ordinary(tmp_path / "app.sqlite", ""), tmp_path / "backup")
    export_file(tmp_path / "backup", tmp_path / "out")
    assert (tmp_path / "backup").stat().st_mode == (tmp_path / "out").stat().st_mode


@pytest.mark.parametrize("suffix", ["-wal", "-journal"])
def test_no_file_is_exported_beside_the_log_of_an_earlier_one(tmp_path, suffix):
    """SQLite would put the old pages into the new file."""
    import_file(ordinary(tmp_path / "app.sqlite", ""), tmp_path / "backup")
    (tmp_path / f"out{suffix}").touch()
    with pytest.raises(FileExistsError, match=f"out{suffix} exists"):
        export_file(tmp_path / "backup", tmp_path / "out")


@pytest.mark.parametrize("has_log", [False, True])
def test_an_import_leaves_a_file_in_wal_mode_as_it_was(tmp_path, has_log):
    """A read-only connection leaves a new log behind, and any other one applies an old log."""
    (folder := tmp_path / "source").mkdir()
    with closing(sqlite3.connect(ordinary(tmp_path / "app", "PRAGMA journal_mode = WAL"))) as db:
        db.executescript(ADD("a"))
        for name in ("app", "app-wal") if has_log else ("app",):
            (folder / name).write_bytes((tmp_path / name).read_bytes())
    before = {path: path.read_bytes() for path in folder.iterdir()}
    import_file(folder / "app", tmp_path / "backup")
    assert before == {path: path.read_bytes() for path in (before if has_log else folder.iterdir())}


def test_an_import_keeps_a_source_that_is_named_like_an_unfinished_backup(tmp_path):
    """It was overwritten, and renamed."""
    before = ordinary(tmp_path / "app.new", ADD("a")).read_bytes()
    import_file(tmp_path / "app.new", tmp_path / "app")
    assert (tmp_path / "app.new").read_bytes() == before
    assert sorted(path.name for path in tmp_path.iterdir()) == ["app", "app.new"]


def test_replicas_are_compared_with_a_view_that_is_not_in_utf_8(tmp_path):
    """Other programs may have written it."""
    script = """
        CREATE VIEW v AS SELECT '?'; PRAGMA writable_schema = ON;
        UPDATE sqlite_schema SET sql = replace(sql, '?', x'e9') WHERE name = 'v'
    """
    assert imported(ordinary(tmp_path / "app.sqlite", script)).state_digest()
