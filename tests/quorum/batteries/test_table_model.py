"""All reads and watches of a table agree with SQLite, through failed commands and restarts."""

import sqlite3
from enum import Enum
from typing import Any, Literal, NamedTuple

from attrs import define, field, frozen
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, rule, run_state_machine_as_test

from quorum import command
from quorum._objects import table_indexes
from quorum._objects.listeners import Listener
from quorum._objects.topics import EVERYTHING, noting_reads
from quorum.batteries import Table
from tests.quorum.batteries.tables import Machine

Key = tuple[str, int]


class Status(Enum):
    OPEN = 1
    CLOSED = 2


@frozen
class Ticket:
    status: Status
    due: int | None
    title: str
    tags: set[str]

    @property
    def rank(self) -> tuple[Status, int | None]:
        return self.status, self.due


@define
class Desk:
    tickets: Table[Key, Ticket] = field(factory=Table)

    @command
    def write(
        self,
        start: Literal["keep", "clear", "replace"],
        changes: list[tuple[Key, Ticket | None]],
        end: Literal["commit", "raise", "bad key", "bad row"],
    ) -> None:
        if start == "clear":
            self.tickets.clear()
        elif start == "replace":
            self.tickets = Table()
        for key, ticket in changes:
            if ticket is None:
                self.tickets.pop(key)
            else:
                self.tickets.put(key, ticket)
        bad: Any = float("nan") if end == "bad key" else iter(())
        if end == "bad key":
            self.tickets.put(("a", bad), Ticket(Status.OPEN, None, "", set()))
        elif end == "bad row":
            self.tickets.put(("a", 0), Ticket(Status.OPEN, None, bad, set()))
        elif end == "raise":
            raise ValueError


class Read(NamedTuple):
    """A query to a table, and the same one in SQL."""

    ask: Any
    sql: str
    parameters: tuple[Any, ...] = ()


TEAMS, TITLES = st.sampled_from("ab"), st.text("ab", max_size=2)
NUMBERS, STATUSES = st.integers(0, 3), st.sampled_from(Status)
KEYS = st.tuples(TEAMS, NUMBERS)
TICKETS = st.builds(Ticket, STATUSES, st.none() | NUMBERS, TITLES, st.sets(st.sampled_from("xy")))

ROW = "team, number, status, due, title, tags"
NULL_FIRST = "coalesce(due, -1)"


def as_sql(key, ticket):
    return *key, ticket.status.value, ticket.due, ticket.title, "".join(sorted(ticket.tags))


def flat(value):
    """Return a value as the columns by which SQLite sorts it."""
    if isinstance(value, tuple):
        return tuple(column for part in value for column in flat(part))
    return (value.value if isinstance(value, Status) else -1 if value is None else value,)


def compare(columns, operator, value):
    return f"({columns}) {operator} ({', '.join('?' * len(flat(value)))})", flat(value)


EQUALITIES = st.one_of(
    STATUSES.map(lambda it: ("status", it, compare("status", "=", it))),
    (st.none() | NUMBERS).map(lambda it: ("due", it, compare(NULL_FIRST, "=", it))),
    st.sampled_from("xy").map(lambda it: ("tags", it, ("instr(tags, ?)", (it,)))),
)

ORDERS: dict[str | None, tuple[str, Any, Any]] = {
    None: ("team, number", KEYS, TEAMS.map(lambda it: ((it,), compare("team", "=", it)))),
    "due": ("due", NUMBERS, st.nothing()),
    "title": ("title", TITLES, TITLES.map(lambda it: (it, ("title glob ?", (f"{it}*",))))),
    "rank": (
        f"status, {NULL_FIRST}",
        st.tuples(STATUSES, st.none() | NUMBERS),
        STATUSES.map(lambda it: ((it,), compare("status", "=", it))),
    ),
}
"""For each order: its columns, its values, and its prefixes with their conditions."""


@st.composite
def selections(draw):
    """Return a call of `select`, its conditions, the columns of its order, and its cursors."""
    if draw(st.booleans()):
        attribute, value, condition = draw(EQUALITIES)
        return lambda table: table.select(attribute, value), [condition], "team, number", KEYS
    attribute = draw(st.sampled_from(list(ORDERS)))
    columns, values, prefixes = ORDERS[attribute]
    bounds, conditions = {}, []
    for name, operator in (("start", ">="), ("stop", "<")):
        if (bound := draw(st.none() | values)) is not None:
            bounds[name] = bound
            conditions.append(compare(columns, operator, bound))
    if prefix := draw(st.none() | prefixes):
        bounds["prefix"] = prefix[0]
        conditions.append(prefix[1])
    if attribute == "due":
        columns, values = NULL_FIRST, st.none() | values
    if attribute is not None:
        columns, values = f"{columns}, team, number", st.tuples(values, KEYS)
    return lambda table: table.select(attribute, **bounds), conditions, columns, values


def query(columns, conditions, rest=""):
    where = " and ".join(["true", *(sql for sql, _ in conditions)])
    parameters = tuple(value for _, values in conditions for value in values)
    return f"select {columns} from tickets where {where} {rest}", parameters


def rows(find):
    return lambda table: [as_sql(*item) for item in find(table).items()]


@st.composite
def counts(draw):
    select, conditions, _, _ = draw(selections())
    return Read(lambda table: [(len(select(table)),)], *query("count(*)", conditions))


@st.composite
def pages(draw):
    select, conditions, order, cursors = draw(selections())
    limit, after, reverse = draw(st.tuples(st.none() | NUMBERS, st.none() | cursors, st.booleans()))
    if after is not None:
        conditions.append(compare(order, "<" if reverse else ">", after))
    if reverse:
        order = order.replace(NULL_FIRST, "due").replace(",", " desc,") + " desc"
    rest = f"order by {order} limit {-1 if limit is None else limit}"
    page = rows(lambda table: select(table).page(limit, after=after, reverse=reverse))
    return Read(page, *query(ROW, conditions, rest))


def where(attribute, value, condition):
    found = rows(lambda table: table.where(attribute, value, 2))
    return Read(found, *query(ROW, [condition], "order by 1, 2 limit 2"))


def get(key):
    found = rows(lambda table: {key: table[key]} if key in table else {})
    return Read(found, *query(ROW, [compare("team, number", "=", key)]))


def scan(key):
    found = rows(lambda table: table.scan(key, limit=2))
    return Read(found, *query(ROW, [compare("team, number", ">=", key)], "order by 1, 2 limit 2"))


WHOLE_TABLE = [
    Read(rows(lambda table: table), *query(ROW, [], "order by 1, 2")),
    Read(lambda table: [*reversed(table)], *query("team, number", [], "order by 1 desc, 2 desc")),
    Read(
        lambda table: [(it.due,) for it in table.values()],
        *query("due", [], "order by team, number"),
    ),
    Read(lambda table: [(len(table),)], *query("count(*)", [])),
    Read(
        lambda table: [(due,) for due in table.distinct("due")],
        *query("distinct due", [("due is not null", ())], "order by 1"),
    ),
]
READS = st.one_of(
    pages(),
    counts(),
    EQUALITIES.map(lambda it: where(*it)),
    KEYS.map(get) | KEYS.map(scan) | st.sampled_from(WHOLE_TABLE),
)
CHANGES = st.lists(st.tuples(KEYS, TICKETS | TICKETS | st.none()), max_size=5)


class BesideSqlite(RuleBasedStateMachine):
    """A watch runs again only if one of its topics has changed, as on a server."""

    def __init__(self):
        super().__init__()
        self.database = sqlite3.connect(":memory:")
        self.database.execute(f"create table tickets ({ROW}, primary key (team, number))")
        self.machine, self.unread = Machine(Desk()), Machine(Desk())
        self.listener = Listener((), Desk.write, self.machine.state)
        self.machine.listeners.add(self.listener)
        self.watches = []

    def teardown(self):
        self.database.close()

    def run(self, read):
        with noting_reads() as topics:
            return read, self.machine.read_stale(lambda desk: read.ask(desk.tickets)), topics

    def check_watches(self):
        changed = self.listener.changed
        self.watches = [
            self.run(read) if EVERYTHING in changed or topics & changed else (read, result, topics)
            for read, result, topics in self.watches
        ]
        changed.clear()
        for read, result, _ in self.watches:
            assert self.database.execute(read.sql, read.parameters).fetchall() == result, read

    @initialize(tickets=st.dictionaries(KEYS, TICKETS, min_size=4))
    def fill(self, tickets):
        self.write("keep", list(tickets.items()), "commit")

    @rule(reads=st.lists(READS, min_size=1, max_size=4))
    def watch(self, reads):
        self.watches += map(self.run, reads)
        self.check_watches()

    @rule(
        start=st.sampled_from(["keep"] * 8 + ["clear", "replace"]),
        changes=CHANGES,
        end=st.sampled_from(["commit"] * 4 + ["raise", "bad key", "bad row"]),
    )
    def write(self, start, changes, end):
        error = self.machine.do(Desk.write, start, changes, end)
        assert bool(error) == (end != "commit")
        assert error == self.unread.do(Desk.write, start, changes, end)
        if start != "keep":
            self.database.execute("delete from tickets")
        for key, ticket in changes:
            self.database.execute("delete from tickets where (team, number) = (?, ?)", key)
            if ticket is not None:
                self.database.execute(
                    "insert into tickets values (?,?,?,?,?,?)", as_sql(key, ticket)
                )
        (self.database.rollback if error else self.database.commit)()
        self.check_watches()

    @rule()
    def restart(self):
        """A server without indexes and restarts has the same digest."""
        assert self.machine.state_digest() == self.unread.state_digest()
        self.machine.restore(self.machine.snapshot())
        self.check_watches()


def test_a_table_agrees_with_sqlite(monkeypatch):
    """The limit is low, so that both forms of an index are used."""
    monkeypatch.setattr(table_indexes, "LIST_ENTRIES_MAX", 2)
    options = settings(max_examples=40, stateful_step_count=25, deadline=None)
    run_state_machine_as_test(BesideSqlite, settings=options)
