"""Whatever a query returns, its watch equals a fresh read and its result belongs to the caller."""

import weakref
from collections.abc import Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from decimal import Decimal
from enum import Enum
from math import nan
from typing import Any, NamedTuple, TypedDict

import attrs
import pydantic
import pytest
import trio
import trio.testing

import quorum
from quorum import Immutable, command
from quorum._calls import protocol
from quorum._objects import large_results
from quorum._replica import queries
from quorum._replica.service import sent_rows
from quorum.batteries import Table
from quorum.testing import open_cluster
from tests.quorum.calls.test_slow_calls import parts
from tests.quorum.replica.service.test_patches import answers, is_silent  # noqa: F401 - a fixture

ROWS = 120


@asynccontextmanager
async def served(kind):
    """Yield a single replica and its client, in memory."""

    async def open_stream(_address):
        ours, theirs = trio.testing.memory_stream_pair()
        nursery.start_soon(cluster.replicas["n1"].serve_client, theirs)
        return ours

    async with open_cluster(kind, names=["n1"]) as cluster, trio.open_nursery() as nursery:
        async with quorum.connect(["n1:1"], kind, open_stream=open_stream) as client:
            with trio.fail_after(300):
                yield cluster.replicas["n1"], client
        nursery.cancel_scope.cancel()


@dataclass(frozen=True)
class Ticket:
    title: str
    tags: list[str]
    links: dict[str, list[int]]


class Stub(NamedTuple):
    title: str
    tags: list[str]


class ModelPage(pydantic.BaseModel):
    tickets: list[Ticket]
    total: int


class DictPage(TypedDict):
    tickets: list[Ticket]
    total: int


class TuplePage(NamedTuple):
    total: int
    tickets: list[Ticket]


@dataclass
class Board:
    odd: list[Ticket]
    even: list[Ticket]
    labels: set[str]
    errors: list[str] | None = None


@dataclass(frozen=True)
class SharedPage(Immutable):
    tickets: list[Ticket]


@attrs.frozen
class CheckedPage:
    tickets: list[Ticket] = attrs.field(validator=attrs.validators.min_len(2))


@dataclass
class Desk:
    tickets: Table[int, Ticket] = field(default_factory=Table)
    stubs: Table[int, Stub] = field(default_factory=Table)
    labels: set[str] = field(default_factory=set)

    @command
    def tag(self, numbers: list[int], tag: str) -> None:
        self.labels.add(tag)
        for number in numbers:
            self.tickets.put(number, Ticket(f"ticket number {number}", [tag], {"next": [number]}))
            self.stubs.put(number, Stub(f"stub number {number}", [tag]))

    def as_list(self) -> list[Ticket]:
        return list(self.tickets.values())

    def as_sequence(self) -> Sequence[Ticket]:
        return self.as_list()

    def as_optional(self) -> list[Ticket] | None:
        return self.as_list() or None

    def as_items(self) -> list[tuple[int, Ticket]]:
        return list(self.tickets.items())

    def as_table(self) -> Table[int, Ticket]:
        return self.tickets

    def as_mapping(self) -> Mapping[int, Ticket]:
        return self.tickets

    def as_named_tuples(self) -> dict[int, Stub]:
        return self.stubs.scan()

    def as_pair(self) -> tuple[list[Ticket], int]:
        return self.as_list(), len(self.tickets)

    def as_model(self) -> ModelPage:
        return ModelPage(tickets=self.as_list(), total=len(self.tickets))

    def as_typed_dict(self) -> DictPage:
        return DictPage(tickets=self.as_list(), total=len(self.tickets))

    def as_named_tuple(self) -> TuplePage:
        return TuplePage(len(self.tickets), self.as_list())

    def as_board(self) -> Board:
        return Board(self.as_list()[1::2], self.as_list()[::2], self.labels)

    def as_immutable(self) -> SharedPage:
        return SharedPage(self.as_list())

    def checked(self) -> CheckedPage:
        return CheckedPage(self.as_list())


SHAPES = [query for name, query in vars(Desk).items() if name.startswith("as_")]


def clear_containers(value):
    """Empty each container in a result that is not read-only."""
    inner = value if isinstance(value, list | tuple) else getattr(value, "__dict__", {}).values()
    for part in list(value.values() if isinstance(value, Mapping) else inner):
        clear_containers(part)
    if type(value) in (list, dict, set, Table):
        value.clear()


@pytest.mark.parametrize("query", SHAPES)
async def test_the_rows_of_a_table_travel_as_deltas(autojump_clock, query, answers):  # noqa: F811
    """The rows contain lists and dicts, and were not written in key order."""
    async with served(Desk) as (replica, client):
        await replica.do(Desk.tag, list(reversed(range(ROWS))), "new")
        await anext(watch := client.watch(query))
        for number in (7, ROWS):
            await replica.do(Desk.tag, [number], "urgent")
            assert await replica.read(query) == await anext(watch)
        assert max(answers[1:]) < answers[0] / 10


@pytest.mark.parametrize("query", [*SHAPES, Desk.checked])
async def test_a_caller_may_mutate_its_watch_result(autojump_clock, query):
    """Each caller empties all that it gets. A plain object is the model."""
    model = Desk()
    async with served(Desk) as (replica, client):
        watches = [source.watch(query) for source in (replica, replica, client)]
        for step, numbers in enumerate([list(range(ROWS)), [3], [4]]):
            model.tag(numbers, str(step))
            await replica.do(Desk.tag, numbers, str(step))
            for watch in watches:
                result = await anext(watch)
                assert query(model) == result
                clear_containers(result)
            for reader in (replica, client, client):
                result = await reader.read(query)
                assert query(model) == result
                clear_containers(result)


@dataclass(frozen=True)
class Space:
    number: int


@dataclass(frozen=True)
class Room(Space):
    guests: list[str]


@dataclass(frozen=True)
class Suite(Room, Immutable):
    pass


class Guests:
    """A mutable class with a hash."""

    def __init__(self, guests):
        self.guests = guests

    def __eq__(self, other):
        return self.guests == other.guests

    def __hash__(self):
        return 0


quorum.register_type(Guests, list[str], lambda it: it.guests, Guests)


@dataclass
class Hotel:
    spaces: list[Space] = field(default_factory=lambda: list(map(Space, range(ROWS))))

    @command
    def build(self, number: int, kind: str) -> None:
        kinds: Any = {"room": Room(number, []), "suite": Suite(number, []), "custom": Guests([])}
        self.spaces[number] = kinds[kind]

    @command
    def check_in(self, number: int, guest: str) -> None:
        vars(self.spaces[number])["guests"].append(guest)

    def all_spaces(self) -> list[Space]:
        return self.spaces


@pytest.mark.parametrize(
    ("number", "kind"), [(0, "room"), (9, "room"), (9, "suite"), (9, "custom")]
)
async def test_the_value_decides_whether_a_row_is_immutable(autojump_clock, number, kind):
    """The annotation promises immutable rows, and at first they are."""
    async with served(Hotel) as (replica, client):
        watches = [source.watch(Hotel.all_spaces) for source in (replica, client)]

        async def seen():
            results = [await anext(watch) for watch in watches]
            results += [await client.read(Hotel.all_spaces) for _ in range(2)]
            return [getattr(spaces[number], "guests", None) for spaces in results]

        assert [None] * 4 == await seen()
        await replica.do(Hotel.build, number, kind)
        assert [[]] * 4 == await seen()
        await replica.do(Hotel.check_in, number, "eva")
        assert [["eva"]] * 4 == await seen()


@dataclass(frozen=True)
class Reading:
    value: Any = field(compare=False)


@dataclass
class Meter:
    reading: Reading = Reading(None)

    @command
    def set(self, value: Any) -> None:
        self.reading = Reading(value)

    def one(self) -> Reading:
        return self.reading

    def rows(self) -> list[Reading]:
        return [self.reading]


ALIKE = [1, True, 1.0, Decimal(1), Decimal("1.0"), 0.0, -0.0, nan, {1: 1, 2: 2}, {2: 2, 1: 1}]


@pytest.mark.parametrize("query", [Meter.one, Meter.rows])
async def test_a_replica_and_a_client_agree_on_what_has_changed(autojump_clock, query):
    """`==` finds all these results equal. Writing a value again is no change, not even NaN."""
    async with served(Meter) as (replica, client):
        for watch in (replica.watch(query), client.watch(query)):
            for value in ALIKE:
                await replica.do(Meter.set, value)
                assert repr(await replica.read(query)) == repr(await anext(watch))
                await replica.do(Meter.set, value)
                assert await is_silent(watch)


class Floor(Enum):
    GROUND = 0


@dataclass(frozen=True)
class Shelf:
    floor: Floor
    number: int


@dataclass
class Store:
    users: Table[str, str] = field(default_factory=Table)
    stock: Table[int, Space] = field(default_factory=Table)
    shelves: Table[Shelf, int] = field(default_factory=Table)

    @command
    def add(self) -> None:
        self.stock.put(number := len(self.stock), Space(number))
        self.shelves.put(Shelf(Floor.GROUND, number), number)

    def mapping(self) -> Mapping[int, Space]:
        self.users.get("eva")
        return self.stock

    def nested(self) -> dict[str, Table[int, Space]]:
        self.users.get("eva")
        return {"stock": self.stock}

    def on_ground(self) -> list[int]:
        return list(self.shelves.select(prefix=(Floor.GROUND,)).page().values())


async def follow_additions(replica, watch, query):
    """Write while the watch sleeps, and wait until it shows each write."""

    async def add_soon():
        await trio.sleep(0.05)
        await replica.do(Store.add)

    await replica.do(Store.add)
    await anext(watch)
    for _ in range(2):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(add_soon)
            with trio.fail_after(20):
                result = await anext(watch)
        assert await replica.read(query) == result


@pytest.mark.parametrize("query", [Store.mapping, Store.nested, Store.on_ground])
async def test_a_watch_depends_on_all_rows_in_its_result(autojump_clock, query):
    """The query returns a table without reading it, or selects by a prefix of a record key."""
    async with served(Store) as (replica, client):
        for reader in (replica, client):
            await follow_additions(replica, reader.watch(query), query)


@pytest.mark.long
@pytest.mark.parametrize("query", [Store.mapping, Store.nested])
async def test_a_watch_depends_on_a_table_that_is_encoded_elsewhere(monkeypatch, query):
    """This needs real time, because a simulation encodes everything in its event loop."""
    monkeypatch.setattr(large_results, "INLINE_VALUES_MAX", 1)
    address, options = parts()
    async with (
        quorum.lowlevel.open_replica("a", Store(), **options) as replica,
        quorum.connect(address, Store) as client,
    ):
        for reader in (replica, client):
            await follow_additions(replica, reader.watch(query), query)


@dataclass(frozen=True)
class Document:
    text: str


RENDERED: list[weakref.ref[Document]] = []


def results_in_memory():
    return sum(reference() is not None for reference in RENDERED)


@dataclass
class Site:
    files: Table[int, bytes] = field(default_factory=Table)

    @command
    def upload(self, number: int, size: int) -> None:
        self.files.put(number, bytes([number]) * size)

    def all_files(self) -> list[bytes]:
        return list(self.files.values())

    def render(self, theme: int) -> list[Document]:
        """Return about 130 kB that the state does not share."""
        pages = [Document(f"{theme} {len(self.files)} {n}".ljust(1000)) for n in range(ROWS)]
        RENDERED.append(weakref.ref(pages[0]))
        return pages


async def test_a_server_forgets_the_results_that_a_reader_has_replaced(autojump_clock):
    """Only the last result and the one before it can be the base of a call."""
    RENDERED.clear()
    async with served(Site) as (replica, client):
        for number in range(12):
            await replica.do(Site.upload, number, 1)
            await client.read(Site.render, 0)
        assert results_in_memory() <= 2


async def test_one_limit_in_bytes_covers_reads_and_waiting_watches(autojump_clock, monkeypatch):
    """There is room for three results. A watch that has lost its base still gets each change."""
    monkeypatch.setattr(sent_rows, "BASES_BYTES_MAX", 450_000)
    RENDERED.clear()
    seen = []

    async def follow(theme):
        async for pages in client.watch(Site.render, theme):
            seen.append(pages[0].text.strip())  # noqa: PERF401 - the loop never ends

    async with served(Site) as (replica, client), trio.open_nursery() as nursery:
        for theme in range(8):
            nursery.start_soon(follow, theme)
            for _ in range(2):
                await client.read(Site.render, theme)
        await replica.do(Site.upload, 0, 1)
        await trio.sleep(1)
        assert results_in_memory() <= 3
        assert [f"{theme} {files} 0" for theme in range(8) for files in (0, 1)] == sorted(seen)
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("how", ["watch", "read"])
async def test_a_result_is_refused_when_it_outgrows_a_message(autojump_clock, monkeypatch, how):
    """Deltas could carry it further, but only until a reconnect. Rewriting rows is no growth."""
    monkeypatch.setattr(protocol, "BODY_BYTES_MAX", 2_000_000)
    monkeypatch.setattr(queries, "PATCHED_BYTES_MAX", 1_999_000)
    async with served(Site) as (replica, client):
        watch = client.watch(Site.all_files)

        async def upload(number, size):
            await replica.do(Site.upload, number, size)
            files = await (anext(watch) if how == "watch" else client.read(Site.all_files))
            assert size == len(files[number])

        for number in range(ROWS):
            await replica.do(Site.upload, number, 2)
        for step in range(8):
            await upload(step % 4, 450_000 + step)
        with pytest.raises(ValueError, match="more than 2000000 bytes"):
            await upload(4, 450_000)
        await upload(4, 1)


async def test_deltas_depend_on_the_encoded_size(autojump_clock, monkeypatch, answers):  # noqa: F811
    """The result fits a message, although the estimate of its memory is larger."""
    monkeypatch.setattr(queries, "PATCHED_BYTES_MAX", 8000)
    async with served(Desk) as (replica, client):
        await replica.do(Desk.tag, list(range(ROWS)), "new")
        await anext(watch := client.watch(Desk.as_list))
        await replica.do(Desk.tag, [7], "urgent")
        await anext(watch)
        assert answers[-1] < answers[0] / 10


@attrs.frozen(cache_hash=True)
class Route:
    stops: tuple[str, ...]


@dataclass(frozen=True)
class Timetable(Immutable):
    lines: tuple[list[str], ...]


@dataclass
class Bus:
    stops: list[str] = field(default_factory=list)

    @command
    def extend(self, stop: str) -> None:
        self.stops.append(stop)

    def route(self) -> Route:
        return Route(tuple(self.stops))

    def timetable(self) -> Timetable:
        return Timetable((self.stops,))


async def test_a_result_may_cache_its_hash(autojump_clock):
    """A client puts each result together from its rows."""
    async with served(Bus) as (replica, client):
        watch = client.watch(Bus.route)
        for stop in "ab":
            await replica.do(Bus.extend, stop)
            assert {await replica.read(Bus.route)} == {await anext(watch)}


async def test_a_tuple_of_mutable_rows_is_not_shared(autojump_clock):
    """Its class claims to be `Immutable`, but the caller would get a part of the state."""
    async with served(Bus) as (replica, _):
        (await anext(watch := replica.watch(Bus.timetable))).lines[0].append("mine")
        await replica.do(Bus.extend, "a")
        assert (["a"],) == (await anext(watch)).lines
