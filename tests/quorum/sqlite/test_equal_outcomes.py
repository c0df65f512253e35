"""A command has one outcome, however a server groups it with others, and it stops no server."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from typing import Any

import cbor2
import pytest

from quorum import ConfigError, Failed, command, encode
from quorum.sqlite import import_file, writer
from quorum.sqlite.connection import Cursor
from quorum.testing import open_cluster
from tests.quorum.sqlite.shop import ADD, Shop, apply, names, run, select, start

LAST = 2**63 - 1
COUNTED = "CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT)"
TRIGGER = "CREATE TRIGGER g AFTER INSERT ON items"
NEXT = "INSERT INTO t VALUES (NULL)"


class Looping(Shop):
    """Runs statements while another one is open."""

    @command
    def for_each(self, rows: str, statements: list[str]) -> None:
        """Run the statements for each row."""
        for _ in self.db.execute(rows):
            self.run(statements)

    @command
    def damage(self, statements: list[str]) -> None:
        """Run statements with a cursor that may change shadow tables."""
        for each in statements:
            Cursor.execute(self.db.cursor(), each)


def outcomes(*commands: bytes) -> list[Any]:
    """Return the results, which are equal for one run and for a restart after each command."""
    together, apart = start(kind=Looping), start(kind=Looping)
    results = list(apply(together, 1, *commands))
    for index, each in enumerate(commands, 1):
        assert [results[index - 1]] == apply(apart, index, each)
        apart.restore(apart.snapshot())
    assert together.state_digest() == apart.state_digest()
    return results


def test_a_savepoint_in_a_loop_works_after_another_command_has_created_a_table():
    """SQLite would end the loop's statement, but only if both commands share a transaction."""
    undone = ["SAVEPOINT s", "INSERT INTO codes VALUES (1)", "ROLLBACK TO s", "RELEASE s"]
    loop = encode(Looping.for_each, "SELECT * FROM items", undone)
    results = outcomes(run(*map(ADD, "abc"), "CREATE TABLE t (a)"), loop, run(ADD("d")))
    assert not any(isinstance(each, Failed) for each in results)


def test_changing_an_rtree_while_reading_it_fails_only_the_command():
    """SQLite has a code of its own for this lock."""
    create = "CREATE VIRTUAL TABLE r USING rtree(id, a, b)"
    fill = "INSERT INTO r VALUES (1, 1, 2), (2, 1, 2), (3, 1, 2)"
    loop = encode(Looping.for_each, "SELECT id FROM r WHERE a > 0", ["UPDATE r SET b = 3"])
    assert "fetch all rows" in outcomes(run(create, fill), loop)[1].reason


def test_a_damaged_full_text_index_fails_alike_after_a_restart():
    """A connection that has used the index before remembers some of it."""
    create = run("CREATE VIRTUAL TABLE f USING fts5(a)", "INSERT INTO f VALUES ('a')")
    damage = encode(Looping.damage, ["DELETE FROM f_data"])
    results = outcomes(create, damage, run("SELECT * FROM f('a')"))
    assert isinstance(results[2], Failed)


def test_a_full_text_index_that_cannot_save_its_changes_fails_only_the_command():
    """It writes them when the command has ended."""
    create = run("CREATE VIRTUAL TABLE f USING fts5(a)")
    damage = encode(Looping.damage, ["INSERT INTO f VALUES ('a')", "DELETE FROM f_data"])
    results = outcomes(create, damage, run("INSERT INTO f VALUES ('a')"), run(ADD("a")))
    assert [False, True, False, False] == [isinstance(each, Failed) for each in results]


@pytest.mark.parametrize("change", [("ANALYZE", "SELECT wrong"), ("DELETE FROM sqlite_stat1",)])
def test_statements_are_planned_by_the_statistics_in_the_file(change):
    """Otherwise a server that has restarted would find rows in another order."""
    rows = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 500)"
    create = ("CREATE TABLE t (a, b)", "CREATE INDEX a ON t (a)", "CREATE INDEX b ON t (b)")
    fill = (f"{rows} INSERT INTO t SELECT i, 1 FROM n", "ANALYZE", "UPDATE t SET a = b, b = a")
    plan = run("EXPLAIN QUERY PLAN SELECT * FROM t WHERE a = 1 AND b = 1")
    machine = start()
    apply(machine, 1, run(*create, *fill))
    _, before_restart = apply(machine, 2, run(*change), plan)
    machine.restore(machine.snapshot())
    assert [before_restart] == apply(machine, 4, plan)


def test_a_full_text_index_ranks_by_the_options_in_the_file():
    """A connection would keep options that were undone, and miss new ones in its next query."""
    rank = "INSERT INTO f (f, rank) VALUES ('rank', 'bm25({})')".format
    best = "SELECT rowid FROM f('x') ORDER BY rank LIMIT 1"
    create = "CREATE VIRTUAL TABLE f USING fts5(a, b)"
    machine = start()
    apply(machine, 1, run(create, "INSERT INTO f VALUES ('x', 'y'), ('y', 'x')", rank("9, 1")))
    assert [[1]] == select(machine, best)
    apply(machine, 2, run(rank("1, 9"), "SELECT wrong"))
    assert [[1]] == cbor2.loads(apply(machine, 3, run(best))[0])
    for index, weights, rowid in ((4, "1, 9", 2), (5, "9, 1", 1)):
        apply(machine, index, run(rank(weights)))
        assert [[rowid]] == select(machine, best)


@pytest.mark.parametrize(
    "statements",
    [
        [f"UPDATE items SET id = {LAST}"],
        [f"UPDATE t SET id = {LAST}", NEXT],
        [f"UPDATE sqlite_sequence SET seq = {LAST}"],
        [f"UPDATE sqlite_sequence SET seq = {LAST}", NEXT],
        ["UPDATE sqlite_sequence SET seq = 1e19"],
        [f"INSERT INTO t VALUES ({LAST}), (5)"],
        [f"INSERT INTO t VALUES ({LAST}), (5), (NULL)"],
        [
            f"{TRIGGER} BEGIN INSERT INTO t VALUES ({LAST}); {NEXT}; END",
            ADD("a"),
        ],
        [f"INSERT INTO t VALUES ({LAST - 1}), (NULL), (NULL)"],
        ["CREATE TABLE new (a)", f"INSERT INTO new (rowid) VALUES ({LAST}), (1)"],
    ],
)
@pytest.mark.parametrize("catch", [False, True])
def test_no_command_reaches_the_last_row_id(statements, catch):
    """After it SQLite would choose random IDs, or report a full disk on all servers."""
    first, last = run(COUNTED, NEXT, ADD("a")), run(NEXT, ADD("b"))
    _, refused, later = outcomes(first, run(*statements, catch=catch), last)
    assert f"row ID {LAST} is reserved" in refused.reason
    assert not isinstance(later, Failed)


def test_a_full_disk_that_has_passed_is_not_taken_for_the_last_row_id():
    """The command succeeds in memory. Later ones may use the disk again."""
    machine, large = start(), run("INSERT INTO codes SELECT zeroblob(1e6)")
    apply(machine, 1, run(COUNTED))
    files = machine.machine.files
    reconnect = files.reconnect

    def fill_disk_once_more() -> None:
        files.reconnect = reconnect
        reconnect()
        files.writer.run("PRAGMA max_page_count = 20")

    files.reconnect = fill_disk_once_more
    files.writer.run("PRAGMA max_page_count = 20")
    apply(machine, 2, large)
    assert [[1]] == select(machine, "SELECT count(*) FROM codes")
    assert [(0,)] != files.writer.run("PRAGMA cache_spill")


@pytest.mark.parametrize("rows", [0, pytest.param(4200, marks=pytest.mark.long)])
def test_a_full_text_index_cannot_be_told_to_keep_all_segments(rows):
    """With 2,000 of them SQLite would report a full disk."""
    option = "INSERT INTO f (f, rank) VALUES ('{}', {})".format
    create = run("CREATE VIRTUAL TABLE f USING fts5(a)", option("automerge", 0))
    fill = [f"INSERT INTO f (rowid, a) VALUES ({-row}, 'a')" for row in range(rows)]
    high, low = run(option("crisismerge", 5000), *fill), run(option("crisismerge", 100), *fill)
    direct = encode(Looping.damage, ["UPDATE f_config SET v = 5000 WHERE k = 'crisismerge'"])
    _, refused, accepted, *others = outcomes(create, high, low, direct, direct)
    assert all("must be at most 100" in each.reason for each in (refused, *others))
    assert not isinstance(accepted, Failed)


INDEXES = (
    "CREATE VIRTUAL TABLE f USING fts5(a)",
    "CREATE VIRTUAL TABLE r USING rtree(id, a, b)",
    'CREATE VIRTUAL TABLE "o""ld" USING fts4(a)',
)
WRITES = ("INSERT INTO f VALUES ('a')", "INSERT INTO r VALUES (NULL, 1, 2)")


@pytest.mark.parametrize(
    "change",
    [
        "DELETE FROM f_config",
        "DELETE FROM f_data",
        "DELETE FROM f_content",
        "delete/* it's */from main . [R_NODE]",
        'DELETE FROM"o""ld_segdir"',
        "DROP TABLE IF EXISTS 'f_data'",
        "ALTER TABLE `f_idx` RENAME TO other",
        "WITH n AS (SELECT 1) UPDATE OR IGNORE r_rowid SET nodeno = 7",
        "REPLACE INTO f_docsize VALUES (1, '')",
        f"{TRIGGER} BEGIN DELETE FROM f_data; END",
        f"CREATE TRIGGER [on update] AFTER UPDATE ON f_data BEGIN {ADD('a')}; END",
    ],
)
def test_a_command_cannot_change_a_shadow_table(change):
    """Only a server that had not restarted since could still write the index."""
    at_once, create, write = run(*INDEXES, change), run(*INDEXES, *WRITES), run(*WRITES)
    first, _, second, written = outcomes(at_once, create, run(change), write)
    assert all("belongs to the virtual table" in each.reason for each in (first, second))
    assert not isinstance(written, Failed)


def test_what_only_looks_like_a_change_of_a_shadow_table_is_allowed():
    """Also on a new connection, where the modules prepare their own statements again."""
    allowed = [
        "INSERT INTO f SELECT 'DELETE FROM f_data' FROM f_content LIMIT 1 -- DROP TABLE f_idx",
        "CREATE TABLE IF NOT EXISTS 'f_data' (id)",
        "CREATE TABLE r_data (r_rowid)",
        "INSERT INTO r_data SELECT id FROM r JOIN r_data d ON d.r_rowid = id",
        "CREATE TABLE e_content (a)",
        "CREATE VIRTUAL TABLE e USING fts5(a, content = 'e_content')",
        "INSERT INTO e_content VALUES ('a')",
        "INSERT INTO e (e) VALUES ('rebuild')",
        "DROP TABLE e",
        "DELETE FROM e_content",
        "ALTER TABLE f RENAME TO g",
        "DROP TABLE IF EXISTS f_data",
    ]
    results = outcomes(run(*INDEXES, *WRITES), *map(run, allowed))
    assert not any(isinstance(each, Failed) for each in results)


def test_a_table_is_no_shadow_table_because_it_once_looked_like_one():
    """SQLite keeps that mark until a restart, so only some servers refused the write."""
    create = run("CREATE TABLE e_content (a)", "CREATE VIRTUAL TABLE e USING fts5(a, content = '')")
    replace = run("DROP TABLE e", "CREATE VIRTUAL TABLE e USING rtree(id, a, b)")
    results = outcomes(create, replace, run("INSERT INTO e_content VALUES (1)"))
    assert not any(isinstance(each, Failed) for each in results)


@pytest.mark.parametrize(
    "definition",
    [
        "IF NOT EXISTS main . f /* using rtree */ using\nFTS5 (a /* no content = here */)",
        '"f"USING"fts4"(a)',
        "F USING fts3",
    ],
)
def test_a_shadow_table_is_known_however_its_index_was_defined(definition):
    """The definition tells which module it has."""
    _, refused = outcomes(run(f"CREATE VIRTUAL TABLE {definition}"), run("DELETE FROM f_content"))
    assert "belongs to the virtual table" in refused.reason


def test_a_script_is_not_read_again_for_each_semicolon_in_a_string(monkeypatch):
    """A page of HTML kept all servers busy for seconds."""
    checked, is_complete = [], sqlite3.complete_statement
    monkeypatch.setattr(
        sqlite3,
        "complete_statement",
        lambda sql: checked.append(sql) or is_complete(sql),  # type: ignore[func-returns-value]
    )

    class Pages(Shop):
        schema = f"{Shop.schema} /* it's; */ {ADD('&lt;' * 100)}; -- it's;\n {ADD('b')}"

    assert [["&lt;" * 100], ["b"]] == select(start(kind=Pages), "SELECT name FROM items")
    assert len(checked) == 4


def test_no_command_sees_the_changes_of_its_connection():
    """That count begins anew with each restart."""

    class Counting(Shop):
        @command
        def count(self) -> int:
            return self.db.total_changes

    (result,) = apply(start(kind=Counting), 1, encode(Counting.count))
    assert "total_changes differs by server" in result.reason


def test_a_statement_is_not_taken_for_the_last_statement_of_an_earlier_command():
    """A server that has restarted in between does not know that statement."""

    class Clearing(Shop):
        @command
        def clear(self) -> None:
            self.db.execute("DELETE FROM items")

    machine = start(kind=Clearing)
    apply(machine, 1, run(ADD("a"), "DROP TABLE codes"), encode(Clearing.clear))
    assert [] == names(machine)


def test_a_table_is_checked_although_an_undone_one_had_its_version_of_the_schema():
    """A rollback takes SQLite's counter of changes back."""
    undone = run("CREATE TABLE old (a)", "SELECT wrong")
    new = run("CREATE TABLE new (a)", f"INSERT INTO new (rowid) VALUES ({LAST}), (1)")
    assert "is reserved" in outcomes(undone, new)[1].reason


def test_a_file_with_the_last_row_id_is_not_imported(tmp_path):
    """Each command would be refused."""
    with closing(sqlite3.connect(tmp_path / "file")) as db:
        db.executescript(f"{COUNTED}; INSERT INTO t VALUES ({LAST}); DELETE FROM t")
    with pytest.raises(ConfigError, match="is reserved"):
        import_file(tmp_path / "file", tmp_path / "backup")


def test_a_file_whose_full_text_index_keeps_all_segments_is_not_imported(tmp_path):
    """A command could not have set that option."""
    with closing(sqlite3.connect(tmp_path / "file")) as db:
        db.execute("CREATE VIRTUAL TABLE f USING fts5(a)")
        db.executescript("INSERT INTO f (f, rank) VALUES ('crisismerge', 5000)")
    with pytest.raises(ConfigError, match="must be at most 100"):
        import_file(tmp_path / "file", tmp_path / "backup")


def test_a_comment_hides_no_deferred_foreign_key():
    """Its violation would make the commit fail on all servers."""
    create = "CREATE TABLE t (a REFERENCES items DEFERRABLE -- why\n INITIALLY /**/ DEFERRED)"
    assert "cannot be INITIALLY DEFERRED" in outcomes(run(create))[0].reason


def test_a_name_that_ends_in_not_hides_no_deferred_foreign_key():
    """It was taken for `NOT DEFERRABLE`."""
    create = "CREATE TABLE t (a REFERENCES {} DEFERRABLE INITIALLY DEFERRED)".format
    refused, accepted = outcomes(run(create("annot")), run(create("items NOT")))
    assert "cannot be INITIALLY DEFERRED" in refused.reason
    assert not isinstance(accepted, Failed)


def test_the_steps_inside_a_virtual_table_do_not_depend_on_earlier_commands(monkeypatch):
    """The table has cached statements of its own, whose steps SQLite counts across their runs."""
    monkeypatch.setattr(writer, "STEPS_MAX", 200_000)
    rows = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {})"
    fill = f"{rows} INSERT INTO f SELECT 'word' FROM n".format
    create = run("CREATE VIRTUAL TABLE f USING fts5(a)", fill(1500))
    results = outcomes(create, *(run(fill(count)) for count in range(3000, 9000, 500)))
    assert {False, True} == {isinstance(each, Failed) for each in results}


def test_each_command_of_a_run_counts_once_if_several_must_be_alone():
    """The commands between them are repeated together."""
    machine, undone = start(), run(ADD("lost"), "INSERT OR ROLLBACK INTO items VALUES (1, NULL)")
    results = apply(machine, 1, undone, run(ADD("a")), undone, undone, run(ADD("b")), undone)
    assert [True, False, True, True, False, True] == [isinstance(it, Failed) for it in results]
    assert ["a", "b"] == names(machine)
    assert [[6]] == select(machine, "SELECT value FROM quorum_state WHERE key = 1")


async def test_a_session_does_not_remember_an_attempt_that_was_undone(autojump_clock):
    """Otherwise the repetition would be taken for a duplicate."""
    async with open_cluster(Shop) as cluster:
        shop = cluster.replicas["n1"]
        await shop.do(Shop.add, "a")
        with pytest.raises(sqlite3.IntegrityError):
            await shop.do(Shop.run, ["INSERT OR ROLLBACK INTO items VALUES (1, 'b')"])
        await shop.do(Shop.add, "c")
        assert [["a", "c"]] * 3 == [each.names() for each in await cluster.settle()]
