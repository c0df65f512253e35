"""Neither the order of a set nor the functions of a release make servers differ or stop."""

import sqlite3
from contextlib import closing

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, relationship

from quorum import ConfigError, Failed, command, encode
from quorum.errors import MachineTooOld
from quorum.sqlite import import_file
from quorum.sqlite.sqlalchemy import open_session
from tests.quorum.sqlite.shop import Shop, apply, run, select, start


class Base(DeclarativeBase):
    """The base of the mapped classes."""


class Box(Base):
    """Has a set."""

    __tablename__ = "boxes"
    id: Mapped[int] = mapped_column(primary_key=True)
    balls: Mapped[set["Ball"]] = relationship(back_populates="box")


class Ball(Base):
    """Is in a set."""

    __tablename__ = "balls"
    id: Mapped[int] = mapped_column(primary_key=True)
    size: Mapped[int]
    box_id = mapped_column(sa.ForeignKey("boxes.id"))
    box: Mapped[Box] = relationship(back_populates="balls")


LINKS = sa.Table(
    "links",
    Base.metadata,
    sa.Column("id", sa.Integer, primary_key=True),
    sa.Column("node", sa.ForeignKey("nodes.id")),
    sa.Column("box", sa.ForeignKey("boxes.id")),
)


class Node(Base):
    """Has a relationship to itself."""

    __tablename__ = "nodes"
    id: Mapped[int] = mapped_column(primary_key=True)
    parent = mapped_column(sa.ForeignKey("nodes.id"))
    children: Mapped[list["Node"]] = relationship()
    boxes: Mapped[list[Box]] = relationship(secondary=LINKS)


class Shelf(Base):
    """Has links that are also a list of the other side."""

    __tablename__ = "shelves"
    id: Mapped[int] = mapped_column(primary_key=True)
    boxes: Mapped[list[Box]] = relationship(secondary="places", backref="shelves")


sa.Table(
    "places",
    Base.metadata,
    sa.Column("id", sa.Integer, primary_key=True),
    sa.Column("shelf", sa.ForeignKey("shelves.id")),
    sa.Column("box", sa.ForeignKey("boxes.id")),
)


class Toys(Shop):
    """Uses the ORM in several ways, and has a function and a collation."""

    schema = f"""{Shop.schema}
        CREATE TABLE boxes (id INTEGER PRIMARY KEY, token DEFAULT (random()));
        CREATE TABLE balls (id INTEGER PRIMARY KEY, size, box_id);
        CREATE TABLE nodes (id INTEGER PRIMARY KEY, parent, token DEFAULT (random()));
        CREATE TABLE links (id INTEGER PRIMARY KEY, node, box);
        CREATE TABLE shelves (id INTEGER PRIMARY KEY);
        CREATE TABLE places (id INTEGER PRIMARY KEY, shelf, box);
        INSERT INTO boxes VALUES (1, 0);
    """

    @classmethod
    def prepare_connection(cls, db: sqlite3.Connection) -> None:
        """Add what a release could change."""
        db.create_function("slug", 1, str.lower, deterministic=True)
        db.create_function("regexp", 2, str.startswith, deterministic=True)
        db.create_collation("backwards", lambda a, b: (a < b) - (a > b))

    @command
    def fill(self, way: str) -> None:
        """Put five new balls into a box."""
        with open_session(self.db) as session:
            box, balls = session.get_one(Box, 1), [Ball(size=size) for size in range(1, 6)]
            if way == "added first":
                session.add_all(balls)
            if way == "merged":
                session.merge(Box(balls=set(balls)))
            elif way == "updated":
                box.balls |= set(balls)
            elif way == "from the other side":
                session.add_all(Ball(size=ball.size, box=box) for ball in balls)
            else:
                session.add(Box(balls=set(balls)))
            if way == "added too late":
                session.add_all(balls)

    @command
    def plant(self, *, flush: bool = True) -> None:
        """Write a tree and another table, as the guide says."""
        with open_session(self.db) as session:
            session.add(Node(children=[Node(children=[Node()]), Node()]))
            if flush:
                session.flush()
            session.add(Box())

    @command
    def link(self, nodes: int) -> None:
        """Add nodes with two boxes each."""
        with open_session(self.db) as session:
            session.add_all(boxes := [Box(), Box()])
            session.flush()
            session.add_all(Node(boxes=boxes) for _ in range(nodes))

    @command
    def shelve(self) -> None:
        """Put all boxes on a new shelf."""
        with open_session(self.db) as session:
            session.add(Shelf(boxes=list(session.scalars(sa.select(Box)))))


def test_the_other_side_of_a_link_counts_although_it_is_not_loaded():
    """The ORM may write the links from that side, where each has another owner."""
    machine, another_box = start(kind=Toys), run("INSERT INTO boxes VALUES (2, 0)")
    *_, several = apply(machine, 1, encode(Toys.shelve), another_box, encode(Toys.shelve))
    assert "the new links of Box.shelves" in several.reason
    assert [[1, 1]] == select(machine, "SELECT shelf, box FROM places")


def test_links_with_ids_must_come_from_one_list():
    """The ORM takes their owners from a set."""
    machine = start(kind=Toys)
    _, several = apply(machine, 1, encode(Toys.link, 1), encode(Toys.link, 2))
    assert "the new links of Node.boxes" in several.reason
    assert [[1, 2], [2, 3]] == select(machine, "SELECT id, box FROM links ORDER BY id")


@pytest.mark.parametrize("way", ["new owner", "updated", "merged", "added too late"])
def test_new_objects_must_not_enter_a_session_through_a_set(way):
    """Each server would give them other IDs."""
    (result,) = apply(start(kind=Toys), 1, encode(Toys.fill, way))
    assert "the set Box.balls" in result.reason


@pytest.mark.parametrize("way", ["added first", "from the other side"])
def test_a_set_can_have_new_objects_that_were_added_in_order(way):
    """That order decides their IDs."""
    machine = start(kind=Toys)
    apply(machine, 1, encode(Toys.fill, way))
    assert [[5]] == select(machine, "SELECT count(*) FROM balls WHERE id = size AND box_id")


def test_a_flush_between_a_tree_and_another_table_keeps_servers_equal():
    """Without it they would draw their random numbers in different orders."""
    machines = [start(kind=Toys) for _ in range(6)]
    for machine in machines:
        apply(machine, 1, encode(Toys.plant))
    assert [[4]] == select(machines[0], "SELECT count(*) FROM nodes")
    assert 1 == len({machine.state_digest() for machine in machines})


AUDIT = "CREATE TRIGGER {0}_log AFTER INSERT ON {0} BEGIN INSERT INTO codes VALUES (NULL); END"
COUNTING = "CREATE TRIGGER g AFTER INSERT ON nodes BEGIN SELECT count(*) FROM boxes; END"
PLAIN = "ALTER TABLE {} DROP COLUMN token"


@pytest.mark.parametrize(
    ("changes", "is_refused"),
    [
        ([], True),
        ([PLAIN.format("boxes")], False),
        ([PLAIN.format("boxes"), AUDIT.format("nodes")], False),
        ([PLAIN.format("boxes"), COUNTING], True),
        ([each.format(table) for each in (PLAIN, AUDIT) for table in ("boxes", "nodes")], True),
    ],
)
def test_a_tree_is_flushed_with_another_table_only_if_their_order_has_no_effect(
    changes, is_refused
):
    """The ORM would take them from a set."""
    _, result = apply(start(kind=Toys), 1, run(*changes), encode(Toys.plant, flush=False))
    assert is_refused == ("refers to itself" in getattr(result, "reason", ""))
    assert is_refused == isinstance(result, Failed)


@pytest.mark.parametrize(
    "sql",
    [
        "CREATE INDEX i ON items (Slug (name))",
        "CREATE INDEX i ON items (id) WHERE name REGEXP 'a'",
        "CREATE INDEX i ON items (name COLLATE backwards)",
        "CREATE TABLE t (a COLLATE backwards PRIMARY KEY) WITHOUT ROWID",
        "ALTER TABLE items ADD COLUMN b AS (slug(name))",
    ],
)
def test_an_index_cannot_use_what_a_release_could_change(tmp_path, sql):
    """The second attempt finds its statement in the cache. An import has the same rule."""
    for result in apply(start(kind=Toys), 1, run(sql), run(sql)):
        assert "STORED column" in result.reason
    with closing(sqlite3.Connection(tmp_path / "file")) as db:
        Toys.prepare_connection(db)
        db.executescript(f"{Shop.schema}; {sql}")
    with pytest.raises(ConfigError, match="STORED column"):
        import_file(tmp_path / "file", tmp_path / "backup", Toys)


def test_an_index_can_use_a_stored_column_and_the_functions_of_sqlite():
    """A column may have the name of a function."""
    table = "CREATE TABLE t (a CHECK (slug(a) != ''), slug AS (slug(a)) STORED)"
    index = "CREATE INDEX i ON t (slug, lower(a), date(a), a COLLATE nocase)"
    (result,) = apply(start(kind=Toys), 1, run(table, index, "INSERT INTO t VALUES ('A')"))
    assert not isinstance(result, Failed)


@pytest.mark.parametrize(
    ("prepare", "error", "reason"),
    [
        (
            lambda db: db.create_function("lower", 1, str, deterministic=True),
            MachineTooOld,
            "i uses",
        ),
        (lambda db: db.create_collation("nocase", max), ConfigError, "the name nocase"),
    ],
)
def test_a_release_cannot_replace_what_an_index_has_from_sqlite(tmp_path, prepare, error, reason):
    """It does not start, and the earlier one still does."""

    class Replacing(Shop):
        prepare_connection = staticmethod(prepare)

    with closing(start(tmp_path)) as machine:
        apply(machine, 1, run("CREATE INDEX i ON items (lower(name), name COLLATE NOCASE)"))
    with pytest.raises(error, match=reason):
        start(tmp_path, Replacing)
    start(tmp_path).close()
