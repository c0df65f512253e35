"""Subscriptions to a table that the kernel does not know."""

from __future__ import annotations

import asyncio

import pytest
import trio
from attrs import evolve, frozen

from catalog import AgentConfig, Command, Feature, PermissionDenied, Store, Table, aio, blocking
from catalog.extend import ChangeKind, RowChange
from catalog.rpc.codec import dumps, loads
from catalog.needs import READ, Caller, Need
from catalog.store import changes
from catalog.store.store import ReplicatedStore
from catalog.store.write import encode
from catalog.testing import open_cluster
from catalog.watch.feed import Feed
from catalog.watch.local_copy import LocalCopy
from catalog.watch.requests import Watch, WatchUpdate
from quorum import Entries

ADDED, UPDATED, REMOVED = ChangeKind.ADDED, ChangeKind.UPDATED, ChangeKind.REMOVED


@frozen
class Book:
    """A row."""

    title: str
    shelf: str = "top"
    owner: str = "ann"


BOOKS = Table(
    "books",
    Book,
    "title",
    {"shelf": lambda book: [book.shelf]},
    visible=lambda book: Need("library", READ, book.owner),
    watch_needs=lambda _index, _value: (),
)
NOTES = Table("notes", Book, "title")


@frozen
class Put(Command[None]):
    """Add or replace a book."""

    book: Book

    def apply(self, db: Store) -> None:
        db[BOOKS].put(self.book)


@frozen
class Remove(Command[None]):
    """Remove a book."""

    title: str

    def apply(self, db: Store) -> None:
        db[BOOKS].delete(self.title)


LIBRARY = Feature("library", [BOOKS, NOTES], [Put, Remove])
A, B = Book("a"), Book("b")


async def test_a_subscriber_gets_its_rows_and_then_their_changes(autojump_clock):
    """A row that moves to another value of the index leaves the subscription."""
    async with open_cluster(LIBRARY) as cluster:
        node = cluster.nodes["c1"]
        await node.do(Put(A))
        async with node.subscribe(BOOKS, "shelf", "top") as top:
            assert (A,) == await anext(top)
            await node.do(Put(Book("elsewhere", "low")))
            await node.do(Put(B))
            await node.do(Put(evolve(B, owner="bob")))
            await node.do(Put(evolve(A, shelf="low")))
            found = [await anext(top) for _ in range(3)]

            expected = [(ADDED, "b"), (UPDATED, "b"), (REMOVED, "a")]
            assert expected == [(one.kind, one.row.title) for one in found]
            assert (evolve(B, owner="bob"),) == top.view


@pytest.mark.parametrize("changes_max", [2, 1000])
@pytest.mark.long
async def test_a_subscription_continues_after_its_server_is_lost(
    autojump_clock, monkeypatch, changes_max
):
    """It misses nothing, whether the servers still have all changes or not."""
    monkeypatch.setattr(changes, "CHANGES_MAX", changes_max)
    async with open_cluster(LIBRARY) as cluster:
        await cluster.nodes["s1"].do(Put(A))
        async with cluster.nodes["c1"].subscribe(BOOKS) as books:
            await anext(books)
            cluster.partition("c1")
            for command in (Put(B), Remove("a"), Put(Book("c"))):
                await cluster.nodes["s1"].do(command)
            await trio.sleep(30)
            assert ((A,), False) == (books.view, books.connected)
            assert books.age >= 30
            await cluster.crash("s1")
            cluster.heal()

            with trio.fail_after(300):
                found = [await anext(books) for _ in range(3)]
            expected = {(ADDED, "b"), (REMOVED, "a"), (ADDED, "c")}
            assert expected == {(one.kind, one.row.title) for one in found}


@pytest.mark.parametrize("token", ["", "a token, with which requests are not multiplexed"])
async def test_an_unknown_table_or_index_fails_alone(autojump_clock, token):
    """The reader gets the reason, and the other subscriptions of its client continue."""
    async with open_cluster(LIBRARY) as cluster:
        node = cluster.nodes["c1"]
        client = node.with_token(token) if token else node
        async with client.subscribe(BOOKS, "key", "a") as one:
            assert () == await anext(one)
            with pytest.raises(ValueError, match="no table 'films'"):
                await anext(aiter(client.subscribe(Table("films", Book, "title"))))
            with pytest.raises(ValueError, match="no index 'colour'"):
                await anext(aiter(client.subscribe(BOOKS, "colour", "red")))
            await node.do(Put(A))

            assert A == (await anext(one)).row


async def test_subscribers_share_one_encoding(autojump_clock):
    """All that are at the same index get the same delta."""
    async with open_cluster(LIBRARY) as cluster:
        node = await cluster.leader()
        await node.do(Put(A))
        one, other = [await node.ask(Watch("books", after=0)) for _ in range(2)]

    assert one.delta.items.encoded() is other.delta.items.encoded()
    assert one.delta.changes(Book) == loads(dumps(one), WatchUpdate).delta.changes(Book)


def test_threads_and_asyncio_can_subscribe():
    """A catalog takes a table in place of the name of a service."""
    config = AgentConfig.dev(bind="127.0.0.1:0")

    async def first(address: str) -> object:
        async with aio.connect_node(address) as client, client.subscribe(BOOKS) as books:
            return await anext(books)

    with blocking.open_catalog(config, LIBRARY) as agent, agent.subscribe(BOOKS) as books:
        assert () == next(books)
        agent.do(Put(A))
        assert A == next(books).row
        assert (A,) == asyncio.run(first(agent.address))


class Ann(Caller):
    """A caller who may only read Ann's books."""

    def may_see(self, need: Need) -> bool:
        return need.name == "ann"

    def denial(self, _subject, needs) -> PermissionDenied | None:
        return PermissionDenied(str(needs)) if needs else None


def test_hidden_rows_never_reach_a_subscriber():
    """Not even their keys do; a row that becomes hidden leaves the copy, as it was before."""
    db, copy = ReplicatedStore([LIBRARY]), LocalCopy(BOOKS)
    feed = Feed(db, BOOKS.topic())

    def after(command: Command[None]) -> list[tuple[ChangeKind, Book]]:
        db.apply(Entries(db.applied + 1, (1,), (0,), b"\0", (encode(command),)))
        delta = feed.visible(feed.delta(copy.index or None), Ann())
        assert b"bob" not in dumps(delta)
        found: list[RowChange[Book]] = list(copy.apply(delta))
        return [(one.kind, one.row) for one in found]

    assert [] == after(Put(Book("bob's first", owner="bob")))
    assert [(ADDED, A)] == after(Put(A))
    assert [] == after(Put(Book("bob's second", owner="bob")))
    assert [] == after(Remove("bob's first"))
    assert [(REMOVED, A)] == after(Put(evolve(A, owner="bob")))
    assert [(ADDED, A)] == after(Put(A))


def test_a_table_without_a_rule_needs_the_permission_of_its_feature():
    """Access control fails closed."""
    feed = Feed(ReplicatedStore([LIBRARY]), NOTES.topic())

    assert (Need("feature", READ, "library"),) == feed.needs()
    with pytest.raises(PermissionDenied):
        feed.visible(feed.delta(None), Ann())
