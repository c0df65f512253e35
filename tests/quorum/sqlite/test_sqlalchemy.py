"""SQLAlchemy, SQLModel and Alembic's operations work in commands, queries and migrations."""

import gc
import sqlite3
from datetime import datetime

import pytest
import sqlalchemy as sa
import sqlmodel
from alembic.migration import MigrationContext
from alembic.operations import Operations
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, relationship

from quorum import CommandFailed, command, encode, migration
from quorum.sqlite import Database
from quorum.sqlite.sqlalchemy import open_connection, open_session
from quorum.testing import open_cluster
from tests.quorum.sqlite.shop import ADD, Shop, apply, run, select, start


class Base(DeclarativeBase):
    """The base of the mapped classes."""


LINKS = sa.Table(
    "links",
    Base.metadata,
    sa.Column("post", sa.ForeignKey("posts.id")),
    sa.Column("tag", sa.ForeignKey("tags.name")),
)


class Tag(Base):
    """One side of a many-to-many relationship."""

    __tablename__ = "tags"
    name: Mapped[str] = mapped_column(primary_key=True)


class Post(Base):
    """The other side."""

    __tablename__ = "posts"
    id: Mapped[int] = mapped_column(primary_key=True)
    title: Mapped[str] = mapped_column(unique=True)
    created: Mapped[datetime] = mapped_column(default=sa.func.now())
    tags: Mapped[set[Tag]] = relationship(secondary=LINKS)


class Visitor(sqlmodel.SQLModel, table=True):
    """A model of SQLModel."""

    name: str = sqlmodel.Field(primary_key=True)


class Item(sqlmodel.SQLModel, table=True):
    """A model of SQLModel for the shop."""

    __tablename__ = "items"
    id: int | None = sqlmodel.Field(default=None, primary_key=True)
    name: str


class Blog(Database):
    """Uses each of the libraries."""

    schema = """
        CREATE TABLE tags (name TEXT PRIMARY KEY);
        CREATE TABLE posts (id INTEGER PRIMARY KEY, title TEXT, created DATETIME, UNIQUE (title));
        CREATE TABLE links (post INTEGER REFERENCES posts ON DELETE CASCADE, tag REFERENCES tags);
        CREATE TABLE visitor (name TEXT PRIMARY KEY);
    """

    @command
    def post(self, titles: list[str], *, skip_duplicates: bool = False) -> None:
        """Commit each post by itself, as code that was written for an engine does."""
        with open_session(self.db) as session:
            for title in titles:
                try:
                    session.add(Post(title=title, tags={session.merge(Tag(name=c)) for c in title}))
                    session.commit()
                except sa.exc.IntegrityError:
                    session.rollback()
                    if not skip_duplicates:
                        raise

    @command
    def visit(self, name: str) -> list[str]:
        """Add a visitor, and return all."""
        with open_session(self.db, sqlmodel.Session) as session:
            session.add(Visitor(name=name))
            return [each.name for each in session.exec(sqlmodel.select(Visitor))]

    @command
    def rebuild(self) -> None:
        """Rebuild the table of posts, as Alembic does for each change of a column."""
        with open_connection(self.db) as connection:
            operations = Operations(MigrationContext.configure(connection))
            with operations.batch_alter_table("posts") as batch:
                batch.alter_column("title", nullable=False)

    @migration(2)
    def require_titles(self) -> None:
        """Rebuild it with foreign keys switched off."""
        self.rebuild()

    def posts(self) -> dict[str, tuple[int, bool]]:
        """Return the number of tags of each post, and whether it has a date of this century."""
        with open_session(self.db) as session:
            posts = session.scalars(sa.select(Post))
            return {post.title: (len(post.tags), post.created.year > 2000) for post in posts}


async def test_an_orm_commits_and_rolls_back_within_a_command(autojump_clock):
    """An exception from the command undoes its commits, too. The replicas stay equal."""
    async with open_cluster(Blog) as cluster:
        blog = cluster.replicas["n1"]
        await blog.do(Blog.post, ["pears", "pears", "fig"], skip_duplicates=True)
        with pytest.raises(sa.exc.IntegrityError, match="UNIQUE"):
            await blog.do(Blog.post, ["lost", "fig"])
        assert ["ann"] == await blog.do(Blog.visit, "ann")
        assert {"pears": (5, True), "fig": (3, True)} == await blog.read(Blog.posts)


async def test_alembic_rebuilds_a_table_with_children_only_in_a_migration(autojump_clock):
    """In a command that would delete the children, so it is refused."""
    async with open_cluster(Blog) as cluster:
        blog = cluster.replicas["n1"]
        await blog.do(Blog.post, ["fig"])
        with pytest.raises(sa.exc.NotSupportedError, match="@migration"):
            await blog.do(Blog.rebuild)
        await blog.server.upgrade(2)
        assert {"fig": (3, True)} == await blog.read(Blog.posts)
        columns = await blog.read(lambda it: it.db.execute("PRAGMA table_info(posts)").fetchall())
        assert (1, "title", "TEXT", 1, None, 0) == columns[1]


class OrmShop(Shop):
    """Has the habits of applications that were written for an engine."""

    @command
    def save(self, item: Item) -> Item:
        """Add the argument itself, as SQLModel's tutorial does."""
        with open_session(self.db, sqlmodel.Session) as session:
            session.add(item)
        return item

    @command
    def rename_around_a_commit(self) -> Item:
        """Change a row behind its object, and then through it."""
        with open_session(self.db, sqlmodel.Session) as session:
            session.add_all([item := Item(name="pear"), gone := Item(name="gone")])
            session.commit()
            session.execute(sa.text("UPDATE items SET name = 'plum' WHERE id = 1"))
            session.execute(sa.text("DELETE FROM items WHERE id = :id"), {"id": gone.id})
            session.commit()
            item.name += "s"
            session.commit()
        return item

    @command
    def invalidate(self) -> None:
        """Give up the connection of a session that has written."""
        with open_session(self.db) as session:
            session.execute(sa.text(ADD("undone")))
            session.invalidate()

    @command
    def forget_a_session(self, *, collect: bool) -> None:
        """Write in a session that nobody ends."""
        with open_connection(self.db) as connection:
            session = sqlmodel.Session(connection.engine)
            session.add(Item(name="forgotten"))
            session.flush()
        del session
        if collect:
            gc.collect()

    @command
    def abandon_a_generator(self, *, collect: bool) -> None:
        """Write in the session of a generator, as FastAPI's dependencies are."""

        def sessions():
            with open_session(self.db) as session, session.begin(), session.begin_nested():
                yield session

        generator = sessions()
        next(generator).execute(sa.text(ADD("forgotten")))
        if collect:
            generator.close()

    @command
    def use_listeners(self) -> int:
        """Return how many new objects a listener sees, while another changes an expired one."""
        seen = []
        with open_session(self.db) as session:
            session.add(item := Item(name="pear"))
            session.commit()
            sa.event.listen(session, "before_commit", lambda it: seen.append(len(it.new)))
            rename = lambda *_: setattr(item, "name", "plum")
            sa.event.listen(session, "after_flush_postexec", rename, once=True)
            session.add(Item(name="quince"))
        return seen[0]

    @command
    def fail_to_reload(self) -> str:
        """Keep an object that cannot be loaded, and one with a value that SQLite computes."""
        with open_session(self.db) as session:
            session.add_all([broken := Item(name="pear"), item := Item(name="plum")])
            session.commit()
            item.name = sa.func.upper(Item.name)  # type: ignore[assignment]
            divide = lambda it, *_: 1 / (it is not broken)
            sa.event.listen(Item, "refresh", divide)
        sa.event.remove(Item, "refresh", divide)
        return item.name

    @command
    def fail_to_commit(self) -> None:
        """Roll back after a commit that has failed, because a statement was not finished."""
        with open_connection(self.db) as connection:
            rows = connection.exec_driver_sql(ADD("undone") + ", ('too') RETURNING id")
            with pytest.raises(sa.exc.OperationalError, match="in progress"):
                connection.commit()
            rows.close()
            connection.rollback()

    def lose_savepoint(self) -> None:
        """Commit in a query, after a rollback has removed the savepoint of its connection."""
        self.db.execute("SAVEPOINT outer")
        with open_connection(self.db) as connection:
            connection.begin_nested().commit()
            self.db.execute("ROLLBACK TO outer")

    @command
    def nest_sessions(self, outer_does: str) -> None:
        """Commit in a helper's session, while the caller's is open, and then roll that back."""
        with open_session(self.db) as outer:
            if outer_does == "savepoint":
                outer.begin_nested()
                outer.execute(sa.text("SELECT 1"))
            else:
                outer.execute(sa.text(ADD("outer")))
            if outer_does == "commit":
                outer.commit()
            with open_session(self.db) as inner:
                inner.execute(sa.text(ADD("inner")))
            outer.rollback()

    @command
    def use_two_sessions(self, query: str) -> None:
        """Commit in one session, while another one reads and rolls back."""
        with open_session(self.db) as reader, open_session(self.db) as writer:
            for name in ("first", "second"):
                reader.execute(sa.text(query)).all()
                writer.execute(sa.text(ADD(name)))
                writer.commit()
                reader.rollback()
            writer.connection().connection.cursor().execute(ADD("undone"))
            writer.rollback()

    @command
    def rebuild(self) -> None:
        """Let Alembic change a column of the table `users`."""
        with open_connection(self.db) as connection:
            operations = Operations(MigrationContext.configure(connection))
            with operations.batch_alter_table("users") as batch:
                batch.alter_column("item", nullable=False)


async def test_a_table_of_sqlmodel_can_be_an_argument(autojump_clock):
    """It arrives as an object that a session accepts."""
    async with open_cluster(OrmShop) as cluster:
        item = await cluster.replicas["n1"].do(OrmShop.save, Item(name="pear"))
        assert (1, "pear") == (item.id, item.name)


async def test_a_commit_expires_the_objects_and_they_can_still_be_returned(autojump_clock):
    """A stale value would overwrite the newer one."""
    async with open_cluster(OrmShop) as cluster:
        item = await cluster.replicas["n1"].do(OrmShop.rename_around_a_commit)
        assert {"id": 1, "name": "plums"} == item.model_dump()


async def test_listeners_see_and_change_the_last_commit_of_a_block(autojump_clock):
    """Reloading the objects before it would flush the new ones, and discard changes."""
    async with open_cluster(OrmShop) as cluster:
        assert await cluster.replicas["n1"].do(OrmShop.use_listeners) == 1
        assert [["plum", "quince"]] * 3 == [each.names() for each in await cluster.settle()]


async def test_single_columns_are_reloaded_and_no_reload_fails_a_command(autojump_clock):
    """Another server may have collected the object that cannot be loaded."""
    async with open_cluster(OrmShop) as cluster:
        assert await cluster.replicas["n1"].do(OrmShop.fail_to_reload) == "PLUM"


@pytest.mark.parametrize("collect", [False, True])
@pytest.mark.parametrize("forget", [OrmShop.forget_a_session, OrmShop.abandon_a_generator])
async def test_a_command_that_forgets_a_session_is_refused(autojump_clock, forget, collect):
    """The garbage collector would roll it back, at another time on each server."""
    async with open_cluster(OrmShop) as cluster:
        with pytest.raises(CommandFailed, match="neither committed nor closed"):
            await cluster.replicas["n1"].do(forget, collect=collect)
        await cluster.replicas["n1"].do(OrmShop.use_two_sessions, "SELECT 1")
        assert [["first", "second"]] * 3 == [each.names() for each in await cluster.settle()]


async def test_a_connection_cannot_write_in_a_later_command(autojump_clock):
    """A generator's `finally` would do that on the server that collects it just then."""
    left = []

    class Forgetful(Shop):
        @command
        def leave(self) -> None:
            with open_connection(self.db) as connection:
                left.append((self._calls, connection.engine.connect()))

        @command
        def use(self) -> None:
            connection = next(each for server, each in left if server is self._calls)
            connection.execute(sa.text(ADD("late")))
            connection.commit()

    async with open_cluster(Forgetful) as cluster:
        await cluster.replicas["n1"].do(Forgetful.leave)
        with pytest.raises(sa.exc.ProgrammingError, match="has ended"):
            await cluster.replicas["n1"].do(Forgetful.use)
        assert [[]] * 3 == [each.names() for each in await cluster.settle()]


async def test_the_writes_of_a_failed_commit_are_rolled_back(autojump_clock):
    """Its savepoint is still open, and the end of the command would keep them."""
    async with open_cluster(OrmShop) as cluster:
        with pytest.raises(CommandFailed, match="a commit has failed"):
            await cluster.replicas["n1"].do(OrmShop.fail_to_commit)
        assert not await cluster.replicas["n1"].read(OrmShop.select, "SELECT * FROM items")


async def test_a_failed_commit_in_a_query_raises_its_own_error(autojump_clock):
    """A query has no writes to refuse."""
    async with open_cluster(OrmShop) as cluster:
        with pytest.raises(sa.exc.OperationalError, match="no such savepoint"):
            await cluster.replicas["n1"].read(OrmShop.lose_savepoint)


@pytest.mark.parametrize("outer_does", ["write", "savepoint"])
async def test_only_one_session_writes_at_a_time(autojump_clock, outer_does):
    """So it is with an engine. The rollback of the first would undo the commit of the second."""
    async with open_cluster(OrmShop) as cluster:
        with pytest.raises(sa.exc.OperationalError, match="database is locked"):
            await cluster.replicas["n1"].do(OrmShop.nest_sessions, outer_does)
        await cluster.replicas["n1"].do(OrmShop.nest_sessions, "commit")
        assert [["inner", "outer"]] * 3 == [sorted(it.names()) for it in await cluster.settle()]


async def test_an_invalidated_session_is_rolled_back(autojump_clock):
    """With an engine its connection is closed."""
    async with open_cluster(OrmShop) as cluster:
        await cluster.replicas["n1"].do(OrmShop.invalidate)
        assert [[]] * 3 == [each.names() for each in await cluster.settle()]


@pytest.mark.parametrize(
    "query",
    ["SELECT 1", "-- one\nSELECT 1", "VALUES (1)", "WITH a AS (SELECT 'delete') SELECT * FROM a"],
)
async def test_a_session_that_only_reads_does_not_undo_the_commits_of_another(
    autojump_clock, query
):
    """With an engine each has its own connection."""
    async with open_cluster(OrmShop) as cluster:
        await cluster.replicas["n1"].do(OrmShop.use_two_sessions, query)
        assert [["first", "second"]] * 3 == [each.names() for each in await cluster.settle()]


async def test_the_error_of_a_trigger_that_rolls_back_reaches_the_caller(autojump_clock):
    """The session's own rollback then finds no savepoint."""
    trigger = "CREATE TRIGGER t AFTER INSERT ON items BEGIN SELECT RAISE(ROLLBACK, 'closed'); END"
    async with open_cluster(OrmShop) as cluster:
        await cluster.replicas["n1"].do(Shop.run, [trigger])
        with pytest.raises(sa.exc.IntegrityError, match="closed"):
            await cluster.replicas["n1"].do(OrmShop.save, Item(name="pear"))


@pytest.mark.parametrize(
    ("event", "listener"),
    [
        ("connect", lambda db, _: db.cursor().execute("PRAGMA foreign_keys = ON")),
        ("connect", lambda db, _: db.create_function("one", 0, lambda: 1)),
        ("begin", lambda connection: connection.exec_driver_sql("BEGIN")),
    ],
    ids=["pragma", "function", "begin"],
)
async def test_listeners_for_all_engines_do_no_harm(autojump_clock, request, event, listener):
    """SQLAlchemy's guide recommends them. A server that lacks them must get the same results."""
    sa.event.listen(sa.Engine, event, listener)
    request.addfinalizer(lambda: sa.event.remove(sa.Engine, event, listener))
    async with open_cluster(OrmShop) as cluster:
        await cluster.replicas["n1"].do(OrmShop.save, Item(name="pear"))
        assert ["pear"] == await cluster.replicas["n1"].read(Shop.names)


async def test_alembic_keeps_the_rules_that_stand_beside_a_column(autojump_clock):
    """SQLAlchemy's own reflection misses each of these."""
    users = """CREATE TABLE users (
        id INTEGER PRIMARY KEY AUTOINCREMENT, -- one, two
        mail VARCHAR(80) DEFAULT 'a, b' COLLATE NOCASE UNIQUE,
        item INTEGER REFERENCES items (id) ON DELETE CASCADE
    )"""
    add = "INSERT INTO users (mail, item) VALUES ('{}', 1) RETURNING id".format
    async with open_cluster(OrmShop) as cluster:
        shop = cluster.replicas["n1"]
        await shop.do(Shop.run, [ADD("pear"), users, add("ann")])
        await shop.do(OrmShop.rebuild)
        with pytest.raises(sqlite3.IntegrityError, match="UNIQUE"):
            await shop.do(Shop.run, [add("Ann")])
        assert [[2]] == await shop.do(Shop.run, ["DELETE FROM items", ADD("fig"), add("ann")])


async def test_alembic_writes_the_same_definition_on_all_servers(autojump_clock):
    """It keeps the constraints in a set."""
    constraints = ",\n".join(f"CONSTRAINT c{each} CHECK (item != {each})" for each in range(8))
    async with open_cluster(OrmShop) as cluster:
        shop = cluster.replicas["n1"]
        await shop.do(Shop.run, [f"CREATE TABLE users (item INTEGER, {constraints}\n)"])
        await shop.do(OrmShop.rebuild)
        query = "SELECT sql FROM sqlite_schema WHERE name = 'users'"
        (definition,) = {each.select(query)[0][0] for each in await cluster.settle()}
        assert 8 == definition.count("CHECK")


def rebuilt(*statements: str):
    """Return a machine that has run these statements and Alembic, and the result of the latter."""
    machine = start(kind=OrmShop)
    _, result = apply(machine, 1, run(*statements), encode(OrmShop.rebuild))
    return machine, result


def test_alembic_keeps_a_check_without_a_name():
    """Its error stays the same. Keywords in names and comments are not taken for clauses."""
    machine, _ = rebuilt(
        "CREATE TABLE users (item INTEGER, desc TEXT, -- or so\nCHECK (item > 0 AND desc != '%')\n)"
    )
    add = "INSERT INTO users (item) VALUES ({})".format
    _, null, zero = apply(machine, 3, encode(OrmShop.rebuild), run(add("NULL")), run(add(0)))
    assert "NOT NULL" in null.reason
    assert zero.reason.endswith("CHECK constraint failed: item > 0 AND desc != '%'")


@pytest.mark.parametrize(
    ("column", "index", "lost"),
    [
        ("a TEXT", "(a DESC)", "index i without DESC"),
        ("a TEXT", "(a COLLATE NOCASE)", "index i without COLLATE"),
        ("a TEXT", "(a) WHERE item > 0\nAND item < 9", "index i without AND"),
        ("a TEXT UNIQUE ON CONFLICT REPLACE", "(a)", "table users without ON CONFLICT"),
        ("a TEXT, UNIQUE (a COLLATE NOCASE)", "(a)", "table users without COLLATE"),
        ("""a TEXT DEFAULT '{"n":1}'""", "(a)", """table users without '{"n":1}'"""),
    ],
)
def test_a_rebuild_that_would_lose_a_clause_is_refused(column, index, lost):
    """Plain Alembic loses each of these without an error."""
    table = f"CREATE TABLE users (item INTEGER, {column})"
    _, result = rebuilt(table, f"CREATE UNIQUE INDEX i ON users {index}")
    assert lost in result.reason


@pytest.mark.parametrize(
    "statements",
    [
        ['CREATE TABLE t (a INTEGER, "Old" INTEGER, CHECK ("Old" > 0))'],
        ['CREATE TABLE t (a INTEGER, "Old" INTEGER)', 'CREATE UNIQUE INDEX i ON t (a) WHERE "Old"'],
    ],
)
def test_a_rebuild_turns_no_column_of_a_condition_into_a_string(statements):
    """The condition would then hold for all rows, or for none."""

    class Renaming(Shop):
        @command
        def rename(self) -> None:
            with open_connection(self.db) as connection:
                operations = Operations(MigrationContext.configure(connection))
                with operations.batch_alter_table("t") as batch:
                    batch.alter_column("Old", new_column_name="new")

    _, result = apply(start(kind=Renaming), 1, run(*statements), encode(Renaming.rename))
    assert "uses the column old" in result.reason


INDEXES = "SELECT name FROM sqlite_schema WHERE name LIKE 'ix%' ORDER BY rowid"


def test_alembic_creates_indexes_in_the_same_order_on_all_servers():
    """SQLAlchemy keeps them in a set, and their order decides which one a statement uses."""
    names = [f"ix{number}" for number in range(9)]
    indexes = (f"CREATE INDEX {name} ON users (item)" for name in names)
    machine, _ = rebuilt("CREATE TABLE users (item INTEGER)", *indexes)
    assert [[name] for name in names] == select(machine, INDEXES)


def test_uncommitted_writes_are_also_refused_behind_a_wrapper():
    """Applications wrap the connection to log or to time its statements."""

    class Wrapper:
        def __init__(self, connection: sqlite3.Connection) -> None:
            self._connection = connection

        def __getattr__(self, name: str) -> object:
            return getattr(self._connection, name)

    class Wrapping(Shop):
        @command
        def forget(self) -> None:
            with open_connection(Wrapper(self.db)) as connection:  # type: ignore[arg-type]
                other = connection.engine.connect()
                other.exec_driver_sql(ADD("a"))

    (result,) = apply(start(kind=Wrapping), 1, encode(Wrapping.forget))
    assert "neither committed nor closed" in result.reason


def test_the_engine_of_a_connection_has_the_same_database():
    """Migrations often inspect it. The table is like one that was declared before our import."""
    columns = (sa.Column(name, sa.Integer, index=True) for name in "abcdefgh")
    table = sa.Table("t", sa.MetaData(), *columns)
    table.indexes = set(table.indexes)

    class Inspecting(Shop):
        @command
        def create(self) -> None:
            with open_connection(self.db) as connection:
                if sa.inspect(connection.engine).has_table("items"):
                    table.create(connection.engine)

    machine = start(kind=Inspecting)
    apply(machine, 1, encode(Inspecting.create))
    assert [[f"ix_t_{name}"] for name in "abcdefgh"] == select(machine, INDEXES)


class Document(sa.TypeDecorator[object]):
    """A type that Alembic does not recognize as JSON."""

    impl = sa.JSON
    cache_ok = True


@pytest.mark.parametrize(
    ("kind", "old", "new"),
    [
        (sa.DateTime, "2026-03-17 10:00:00", "2026-03-17 10:00:00"),
        (sa.Date, "2026-03-17", "2026-03-17"),
        (sa.Time, "10:30:00", "10:30:00"),
        (sa.UUID, "12ab" * 8, "12ab" * 8),
        (Document, "[1, 2]", "[1, 2]"),
        (sa.Integer, "007", 7),
        (sa.Numeric, "7.50", 7.5),
        (sa.Boolean, "1", 1),
        (sa.LargeBinary, "pear", b"pear"),
    ],
)
def test_a_new_type_turns_no_date_or_document_into_a_number(kind, old, new):
    """Plain Alembic leaves only the year of a date. A cast to a number is still made."""
    machine, _ = converted(old, kind)
    assert [] == select(machine, "SELECT 1 FROM pragma_table_info('items') WHERE type = 'TEXT'")
    assert [[new]] == select(machine, "SELECT name FROM items")


@pytest.mark.parametrize(
    ("kind", "old"),
    [
        (sa.Integer, "7.5"),
        (sa.Integer, "9" * 20),
        (sa.Float, "7 kg"),
        (sa.Boolean, "true"),
        (sa.UUID, "1234" * 8),
        (sa.UUID, "0" * 32),
        (sa.Numeric, "1234567890.12345678"),
        (sa.JSON, "12345678901234567890"),
    ],
)
def test_a_new_type_that_would_change_a_value_is_refused(kind, old):
    """The error names the column and the value."""
    machine, result = converted(old, kind)
    assert f"would change the value '{old}' of items.name" in result.reason
    assert [[old]] == select(machine, "SELECT name FROM items")


@pytest.mark.parametrize("old", ["19.99", "1700000000.123456"])
def test_a_float_becomes_a_text_only_if_that_has_all_its_digits(old):
    """Most releases of SQLite write 15 of them, and the newest ones write all."""
    machine, _ = converted(old, sa.Float, sa.Text)
    is_refused = select(machine, f"SELECT CAST({old} AS TEXT)") != [[old]]
    assert [[float(old) if is_refused else old]] == select(machine, "SELECT name FROM items")


@pytest.mark.parametrize(("old", "is_refused"), [("7", False), ("7.5", True)])
def test_the_values_of_a_column_are_also_checked_if_it_gets_a_new_name(old, is_refused):
    """The check must compare the old column with its successor."""
    _, result = converted(old, sa.Integer, new_column_name="a number")
    assert is_refused == ("would change the value" in getattr(result, "reason", ""))
    assert is_refused == hasattr(result, "reason")


def converted(old: str, *kinds, **changes):
    """Return a machine in which Alembic has changed the type of a name, and the result of that."""

    class Converting(Shop):
        @command
        def convert(self, step: int) -> None:
            with open_connection(self.db) as connection:
                operations = Operations(MigrationContext.configure(connection))
                with operations.batch_alter_table("items") as batch:
                    batch.alter_column("name", type_=kinds[step], **changes)

    machine = start(kind=Converting)
    steps = (encode(Converting.convert, step) for step in range(len(kinds)))
    return machine, apply(machine, 1, run(ADD(old)), *steps)[-1]


def test_the_writes_of_a_raw_cursor_are_committed():
    """Applications load many rows like this, and SQLAlchemy knows of no transaction then."""

    class Loading(Shop):
        @command
        def load(self) -> None:
            with open_connection(self.db) as connection:
                connection.connection.cursor().execute(ADD("pear"))

    machine = start(kind=Loading)
    apply(machine, 1, encode(Loading.load))
    assert [["pear"]] == select(machine, "SELECT name FROM items")


def test_the_shortcuts_of_a_raw_connection_have_the_same_database():
    """Alembic's scripts run a file of SQL with `op.get_bind().connection.executescript`."""

    class Loading(Shop):
        @command
        def load(self) -> None:
            with open_connection(self.db) as connection:
                connection.connection.executescript("CREATE TABLE t (a); INSERT INTO t VALUES (1)")
                connection.connection.execute("INSERT INTO t VALUES (?)", (2,))
                connection.connection.executemany("INSERT INTO t VALUES (?)", [(3,)])

    machine = start(kind=Loading)
    apply(machine, 1, encode(Loading.load))
    assert [[1], [2], [3]] == select(machine, "SELECT a FROM t ORDER BY a")


@pytest.mark.parametrize(
    "use",
    [
        lambda raw: raw.create_function("lower", 1, str),
        lambda raw: raw.driver_connection.create_collation("backwards", max),
        lambda raw: raw.set_authorizer(None),
        lambda raw: raw.total_changes,
    ],
    ids=["function", "collation", "authorizer", "changes"],
)
def test_a_raw_connection_refuses_what_the_database_refuses(use):
    """None of these may be ignored."""

    class Raw(Shop):
        @command
        def use(self) -> None:
            with open_connection(self.db) as connection:
                use(connection.connection)

    (result,) = apply(start(kind=Raw), 1, encode(Raw.use))
    assert result.reason.startswith("NotSupportedError")
