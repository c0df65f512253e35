"""A client's watch gets only the rows that have changed, and still has the whole result."""

from contextlib import asynccontextmanager
from dataclasses import dataclass
from random import Random
from typing import Any

import pytest
import trio
from attrs import define, field, frozen

import quorum
from quorum import Call, Guarded, Immutable, command
from quorum._objects.commands import CommandMethod
from quorum._replica.service import sent_rows
from quorum.batteries import Table
from tests.quorum.calls.test_slow_calls import parts

ROWS = 100


@frozen
class Offer:
    name: str
    price: int
    revision: int = field(default=0, eq=False)


@frozen
class Page(Immutable):
    offers: tuple[Offer, ...]
    total: int


@dataclass
class Note:
    text: str


@define
class Market(Guarded):
    offers: Table[str, Offer] = field(factory=Table)
    notes: list[Note] = field(factory=lambda: [Note("a"), Note("b")])

    def _allows(self, _call: Call) -> bool:
        return True

    @command
    def write(self, offers: list[Offer], removed: tuple[str, ...] = ()) -> None:
        for name in removed:
            self.offers.pop(name)
        for offer in offers:
            self.offers.put(offer.name, offer)

    @command
    def edit(self, text: str) -> None:
        self.notes[0].text = text

    def by_name(self) -> dict[str, Offer]:
        return self.offers.scan()

    def by_price(self) -> list[Offer]:
        return sorted(self.offers.scan().values(), key=lambda offer: offer.price)

    def page(self) -> Page:
        is_guest = quorum.current_call().caller == quorum.caller_of("guest")
        shown = tuple(
            offer for offer in self.offers.scan().values() if offer.price < 50 or not is_guest
        )
        return Page(shown, len(shown))

    def rebuilt(self) -> list[Offer]:
        return [Offer(offer.name, offer.price // 1000) for offer in self.offers.scan().values()]

    def all_notes(self) -> list[Note]:
        return self.notes


@asynccontextmanager
async def open_market():
    address, options = parts()
    async with (
        quorum.lowlevel.open_replica("a", Market(), **options) as replica,
        quorum.connect(address, Market) as client,
    ):
        await replica.do(Market.write, [Offer(f"{n:03}", n) for n in range(ROWS)])
        yield replica, client


@pytest.fixture
def answers(monkeypatch):
    """The sizes of the answers that clients have decoded."""
    sizes, decode = [], CommandMethod.client_result

    def note(method, data):
        sizes.append(len(data))
        return decode(method, data)

    monkeypatch.setattr(CommandMethod, "client_result", note)
    return sizes


async def is_silent(watch) -> bool:
    with trio.move_on_after(0.1) as scope:
        await anext(watch)
    return scope.cancelled_caught


@pytest.mark.parametrize("query", [Market.by_name, Market.by_price, Market.page])
async def test_only_changed_rows_are_sent_and_the_result_equals_a_read(query, answers):
    """Rows are added, changed, moved and removed. `repr` shows the order, and all fields."""
    random = Random(1)
    async with open_market() as (replica, client):
        watch = client.watch(query)
        await anext(watch)
        for revision in range(1, 20):
            name, removed = (f"{random.randrange(ROWS + 20):03}" for _ in range(2))
            offer = Offer(name, random.randrange(ROWS), revision)
            await replica.do(Market.write, [offer], (removed,))
            assert repr(await replica.read(query)) == repr(await anext(watch))
        assert max(answers[1:]) < answers[0] / 5


@pytest.mark.parametrize("how", ["read", "read_stale"])
@pytest.mark.parametrize("query", [Market.by_name, Market.page])
async def test_a_large_read_gets_only_the_rows_that_have_changed(query, how, answers):
    """Several reads are in progress at once, and each result is asked for twice."""

    async def check():
        assert repr(await replica.read(query)) == repr(await getattr(client, how)(query))

    async with open_market() as (replica, client):
        await check()
        await check()  # the server now knows that this client keeps its results
        whole = answers.pop()
        for revision in range(1, 10):
            await replica.do(Market.write, [Offer(f"{revision * 13:03}", 1, revision)])
            async with trio.open_nursery() as nursery:
                for _ in range(3):
                    nursery.start_soon(check)
            await check()
        assert sorted(answers)[len(answers) // 2] < whole / 5


async def test_a_caller_may_change_its_result():
    """The next one is built from the watch's own rows."""
    async with open_market() as (replica, client):
        watch = client.watch(Market.by_price)
        (await anext(watch)).clear()
        await replica.do(Market.write, [Offer("000", 0, revision=1)])
        assert (ROWS, 1) == (len(found := await anext(watch)), found[0].revision)


async def test_equal_rows_are_not_a_change_even_if_they_are_new_objects():
    """Either the query rebuilds them, or a command has written them again."""
    async with open_market() as (replica, client):
        rebuilt, stored = client.watch(Market.rebuilt), client.watch(Market.by_name)
        for watch, price in ((stored, 7), (rebuilt, 8)):
            await anext(watch)
            await replica.do(Market.write, [Offer("007", price)])
            assert await is_silent(watch)
        await replica.do(Market.write, [Offer("007", 1000)])
        assert 1 == (await anext(rebuilt))[7].price


async def test_a_server_without_the_last_result_sends_a_whole_one(monkeypatch):
    """This also happens after a reconnect. If nothing has changed, the caller sees nothing."""
    async with open_market() as (replica, client):
        watch = client.watch(Market.by_name)
        await anext(watch)
        monkeypatch.setattr(sent_rows, "BASES_BYTES_MAX", 0)
        for price in (1, 2):
            await replica.do(Market.write, [Offer("000", price)])
            assert await replica.read(Market.by_name) == await anext(watch)
            assert await is_silent(watch)


async def test_an_undelivered_patch_is_not_the_base_of_the_next_one(monkeypatch):
    """The answer is lost, as it is if its caller is cancelled while it is on the way."""
    async with open_market() as (replica, client):
        watch: Any = client.watch(Market.by_name)
        await anext(watch)
        await replica.do(Market.write, [Offer("001", 1000)])
        with monkeypatch.context() as patch:
            patch.setattr(watch, "_advance", lambda *_: None)
            await anext(watch)
        await replica.do(Market.write, [Offer("002", 2000)])
        assert await replica.read(Market.by_name) == await anext(watch)


async def test_a_row_that_can_change_in_place_is_compared_by_value():
    """The list has the same objects as before."""
    async with open_market() as (replica, client):
        watch = client.watch(Market.all_notes)
        await anext(watch)
        await replica.do(Market.edit, "c")
        assert [Note("c"), Note("b")] == await anext(watch)


async def test_tokens_share_equal_results_and_never_see_each_others_rows(monkeypatch):
    """A guest sees only cheap offers."""
    encoded, encode = [], CommandMethod.encode_query_answer

    def note(method, result):
        encoded.append(len(result.offers))
        return encode(method, result)

    monkeypatch.setattr(CommandMethod, "encode_query_answer", note)
    async with open_market() as (replica, client):
        tokens = ["a", "b", "c", "guest"]
        watches = {token: client.with_token(token).watch(Market.page) for token in tokens}
        for price in (ROWS, 1, ROWS):
            for token, watch in watches.items():
                assert await replica.with_token(token).read(Market.page) == await anext(watch)
            await replica.do(Market.write, [Offer("000", price)])
        assert (1, 1) == (encoded.count(ROWS), encoded.count(50))
