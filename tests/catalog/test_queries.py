"""The fields of a query are its author's, and equal queries share one run on the server."""

import dataclasses

import pytest
import trio
from attrs import field, frozen
from attrs.validators import ge

from catalog import Command, Consistency, Feature, NoPath, Query, Table
from catalog.extend import READ, Caller, Need, request_for
from catalog.rpc.codec import dumps, loads, unstructure_request
from catalog.unchecked import evolve_unchecked
from catalog.store.shared_runs import KEEP_SECONDS
from catalog.testing import open_cluster

RUNS = []


@frozen
class Worker:
    name: str
    place: str = "eu"


WORKERS = Table("workers", Worker, "name", visible=lambda row: Need("pool", READ, row.name))
OTHERS = Table("others", Worker, "name")


@frozen
class Add(Command[None]):
    worker: Worker
    is_other: bool = False

    def apply(self, db):
        db[OTHERS if self.is_other else WORKERS].put(self.worker)


@frozen
class Page(Query[list[str]]):
    datacenter: str = "eu"
    after: str = ""
    wait: int = field(default=0, validator=ge(0))

    def run(self, db):
        RUNS.append(self)
        rows = db[WORKERS].all()
        return [one.name for one in rows if one.place == self.datacenter and one.name > self.after]


@frozen
class Applied(Query[int]):
    site: str = "shop"

    def run(self, db):
        return db.applied


@dataclasses.dataclass(frozen=True)
class Count(Query[int]):
    datacenter: str
    without: tuple[str, ...] = dataclasses.field(default_factory=tuple)
    at_most: int = 9

    def run(self, db):
        rows = [one for one in db[WORKERS].all() if one.place == self.datacenter]
        return min(self.at_most, sum(one.name not in self.without for one in rows))


POOL = Feature("pool", [WORKERS, OTHERS], [Add], [Page, Applied, Count])


@pytest.fixture
async def cluster():
    async with open_cluster(POOL, servers=1, clients=3) as cluster:
        for worker in (Worker("a"), Worker("b"), Worker("c", "us")):
            await cluster.nodes["c1"].do(Add(worker))
        RUNS.clear()
        yield cluster


async def test_fields_with_the_names_of_options_are_ordinary_fields(autojump_clock, cluster):
    """A query may have its own `datacenter`, `after` and `wait`; options are arguments."""
    node = cluster.nodes["c1"]
    assert await node.read(Page("us")) == ["c"]
    assert await node.read(Page(after="a", wait=9), consistency=Consistency.STALE) == ["b"]
    with pytest.raises(NoPath):
        await node.read(Page(), datacenter="us")


async def test_a_query_may_be_a_dataclass(autojump_clock, cluster):
    """Its fields keep their defaults, and may have the names of options."""
    node = cluster.nodes["c1"]
    counts = node.watch(Count("eu", without=("a",)))
    assert await anext(counts) == 1
    await node.do(Add(Worker("d")))
    assert await anext(counts) == 2
    assert await node.read(Count("eu", at_most=1)) == 1


def test_a_query_travels_with_its_options_beside_its_fields():
    """Servers of the previous release expect both in one map."""
    plain = unstructure_request(request_for(Applied(), after=7))
    assert (plain["site"], plain["after"], plain["datacenter"]) == ("shop", 7, "")


def test_a_server_runs_the_validators_of_a_query():
    """A client that skips them cannot get an invalid query run."""
    request = evolve_unchecked(request_for(Page()), field_wait=-1)
    with pytest.raises(Exception, match="must be >= 0"):
        loads(dumps(request), type(request), validate=True)


async def test_watchers_share_one_run_for_each_change_of_their_rows(
    autojump_clock, cluster, nursery
):
    """Four watchers cause one run, and a write to another table causes none."""
    seen = {}

    async def watch(name):
        async for names in cluster.nodes[name].watch(Page()):
            seen[name] = names
            await trio.sleep(0.5)  # so it asks again after the unrelated write

    for name in cluster.nodes:
        nursery.start_soon(watch, name)
    await trio.sleep(2)
    RUNS.clear()
    await cluster.nodes["s1"].do(Add(Worker("d")))
    await trio.sleep(0.2)
    await cluster.nodes["s1"].do(Add(Worker("x"), is_other=True))
    await trio.sleep(2)
    assert list(seen.values()) == [["a", "b", "d"]] * 4
    assert len(RUNS) == 1
    nursery.cancel_scope.cancel()


async def test_a_read_sees_each_earlier_write_even_if_it_reads_no_row(autojump_clock, cluster):
    """A shared result is not reused for a query that looks at the log's position."""
    node = cluster.nodes["c1"]
    before = await node.read(Applied())
    await node.do(Add(Worker("d")))
    assert await node.read(Applied()) > before


async def test_a_reader_may_change_its_result(autojump_clock, cluster):
    """The next reader of the shared run does not see that change."""
    (await cluster.nodes["s1"].read(Page())).clear()
    assert await cluster.nodes["s1"].read(Page()) == ["a", "b"]
    assert len(RUNS) == 1


async def test_a_result_is_released_after_a_while(autojump_clock, cluster):
    """After `KEEP_SECONDS` without a reader, the query runs again."""
    await cluster.nodes["s1"].read(Page())
    await trio.sleep(KEEP_SECONDS + 2)
    await cluster.nodes["s1"].read(Page())
    assert len(RUNS) == 2


class Reader(Caller):
    def __init__(self, *names):
        self.names = names

    def may_see(self, need):
        return need.name in self.names


async def test_readers_share_a_run_and_its_encoding_only_if_they_may_see_the_same(
    autojump_clock, cluster
):
    """A reader with fewer permissions gets a result of its own."""
    replica, request = cluster.nodes["s1"].server.replica, request_for(Page())
    replies = [
        await replica.read(evolve_unchecked(request, caller=Reader(*names)))
        for names in ("ab", "abz", "a")
    ]
    assert [one.value for one in replies] == [["a", "b"], ["a", "b"], ["a"]]
    assert replies[0].encoding is replies[1].encoding
    assert request.encode_result(replies[1]) == dumps(replies[1], request.result_type)
