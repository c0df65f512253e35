"""Results that never change are shared, and converted only once."""

import pytest
import trio
from attrs import define, field, frozen

import quorum
from quorum import Call, Denied, Guarded, Immutable, command
from quorum._objects.commands import CommandMethod
from quorum._server.applying.offloader import Offloader
from quorum._values import immutable
from quorum._values.immutable import LastAnswers
from quorum.batteries import Table
from tests.quorum.calls.test_slow_calls import parts


@frozen
class Page(Immutable):
    lines: tuple[str, ...]
    number: int = field(default=0, eq=False)


@define
class Book(Guarded):
    pages: Table[int, Page] = field(factory=Table)
    is_closed: bool = False

    def _allows(self, _call: Call) -> bool:
        return not self.is_closed

    @command
    def write(self, page: Page) -> None:
        self.pages.put(0, page)

    @command
    def close(self) -> None:
        self.is_closed = True

    def page(self) -> Page:
        return Page(self.pages[0].lines, self.pages[0].number)


async def test_an_unchanged_result_is_converted_once_and_checked_each_time(monkeypatch):
    """Repeated reads share one encoding."""
    encoded, encode = [], CommandMethod.encode_query_answer

    def counted(*args):
        encoded.append(args)
        return encode(*args)

    monkeypatch.setattr(CommandMethod, "encode_query_answer", counted)
    address, options = parts(None)
    async with (
        quorum.lowlevel.open_replica("a", Book(), **options) as replica,
        quorum.connect(address, Book) as client,
    ):
        await client.do(Book.write, Page(("one",)))
        await client.read(Book.page)  # the first run of a query is in a thread
        first = await client.read(Book.page)
        encoded.clear()
        assert await client.read(Book.page) is await client.read_stale(Book.page) is first
        assert encoded == []
        assert (await replica.read(Book.page)).lines is (await replica.read_stale(Book.page)).lines
        await client.do(Book.write, Page(("one",), 2))
        assert (await client.read(Book.page)).number == 2
        await client.do(Book.close)
        with pytest.raises(Denied):
            await client.read(Book.page)


def test_only_identical_fields_share_a_cached_encoding():
    """An equal value of another type does not count."""
    answers, lines = LastAnswers(), ("one",)
    answers.keep([b"call"], Page(lines, 1), b"answer")
    assert answers.answer_for([b"call"], Page(lines, 1)) == b"answer"
    assert answers.answer_for([b"another call"], Page(lines, 1)) is None
    for other in (Page(lines, 2), Page(lines, number=True), Page(("two",), 1), None):
        assert answers.answer_for([b"call"], other) is None


def test_a_shared_cache_key_gives_a_caller_only_its_own_result():
    """The lines are the same objects, in another tuple."""
    answers, lines = LastAnswers(), ["one", "two"]
    answers.keep([b"eva", b"all"], Page(tuple(lines)), b"both")
    assert answers.answer_for([b"bo", b"all"], Page(tuple(lines))) == b"both"
    assert answers.answer_for([b"bo", b"all"], Page(tuple(lines[:1]))) is None


def test_a_result_that_can_change_is_never_shared():
    """Each reader gets its own list."""
    answers = LastAnswers()
    assert answers.decode([b"call"], list, b"12") is not answers.decode([b"call"], list, b"12")


def test_the_oldest_cached_answers_are_evicted():
    """An answer above the limit is not kept at all."""
    answers, page = LastAnswers(), Page(())
    answer = bytes(immutable.CACHE_BYTES_MAX // 3)
    for call in (b"a", b"b", b"b", b"b", b"c"):
        answers.keep([call], page, answer)
    answers.keep([b"d"], page, answer * 3)
    kept = [call for call in (b"a", b"b", b"c", b"d") if answers.answer_for([call], page)]
    assert kept == [b"b", b"c"]


@pytest.mark.parametrize("call", ["read", "read_stale"])
async def test_readers_of_a_large_result_share_its_encodings_while_it_changes(call, monkeypatch):
    """Each encoding is overtaken by a write. Readers come faster than results can be encoded."""
    encodings, readers = 0, 40

    async def slowly(_offloader, encode):
        nonlocal encodings
        encodings += 1
        return encode()

    async def collect(_offloader, data):
        await replica.do(Book.write, Page(lines, encodings))
        await trio.sleep(0.02)
        return data

    async def read():
        written = (await replica.read_stale(Book.page)).number
        assert (await getattr(client, call)(Book.page)).number >= written

    monkeypatch.setattr("quorum._objects.large_results.INLINE_VALUES_MAX", 10)
    monkeypatch.setattr(Offloader, "run", slowly)
    monkeypatch.setattr(Offloader, "collect", collect)
    address, options = parts(None)
    async with (
        quorum.lowlevel.open_replica("a", Book(), **options) as replica,
        quorum.connect(address, Book) as client,
    ):
        await replica.do(Book.write, Page(lines := ("line",) * 20))
        async with trio.open_nursery() as nursery:
            for _ in range(readers):
                nursery.start_soon(read)
                await trio.testing.wait_all_tasks_blocked()
    assert encodings < readers / 2
