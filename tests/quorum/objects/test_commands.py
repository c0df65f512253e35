"""A command is the method that the class has: with its decorators, and for other commands too."""

from __future__ import annotations

import functools
import subprocess
import sys
from typing import Any

import pytest
import trio
from attrs import define, field

from quorum import NOW, Moment, command, migration
from quorum.batteries import Counter, Leases, Locks
from quorum.lowlevel import Replicated, encode
from quorum.testing import open_cluster
from quorumkit import free_ports
from tests.quorum.objects.test_replicated_object import log


def unless_frozen(method):
    @functools.wraps(method)
    def guarded(self, *args, **kwargs):
        if self.is_frozen:
            raise PermissionError("the account is frozen")
        return method(self, *args, **kwargs)

    return guarded


@define
class Account:
    is_frozen: bool = False

    @command
    def freeze(self) -> None:
        self.is_frozen = True

    @unless_frozen
    @command
    def above(self, at: Moment = NOW) -> int:
        return at.index

    @command
    @unless_frozen
    def below(self, at: Moment = NOW) -> int:
        return at.index


@pytest.mark.parametrize("method", [Account.above, Account.below], ids=["above", "below"])
async def test_a_decorator_runs_in_either_order(autojump_clock, method):
    """A guard refuses the call on a server, as it does in a direct call."""
    async with open_cluster(Account, names=["a"]) as cluster:
        account = cluster.replicas["a"]
        assert await account.do(method) > 0
        await account.do(Account.freeze)
        with pytest.raises(PermissionError):
            await account.do(method)


@define
class Pool:
    workers: Leases[str] = field(factory=Leases[str])
    jobs: Locks = field(factory=Locks)
    calls: Counter = field(factory=Counter)

    @command
    def start(self, worker: str, job: str) -> int:
        self.workers.put(worker, job, ttl=60.0)
        return self.jobs.acquire(job, worker, 60.0, NOW)[0]

    @command
    def moments(self, at: Moment = NOW) -> list[Moment]:
        return [at, self.moment(), self.moment(at=NOW), self.moment(Moment(7))]

    @command
    def moment(self, at: Moment = NOW) -> Moment:
        return at

    @migration(2)
    def count(self) -> None:
        self.calls.add(1)


async def test_a_nested_command_inherits_the_moment_of_the_outer_one(autojump_clock):
    """Only a moment that the caller has chosen is kept."""
    async with open_cluster(Pool, names=["a"]) as cluster:
        pool = cluster.replicas["a"]
        await trio.sleep(70)
        assert await pool.do(Pool.start, "w1", "reports")
        await trio.sleep(1)
        assert await pool.read(lambda it: it.workers.get("w1"))
        outer, *inner = await pool.do(Pool.moments)
        assert outer.time > 60
        assert [outer, outer, Moment(7)] == inner


async def test_calls_that_use_a_moment_indirectly_get_distinct_indexes(autojump_clock):
    """`start` takes no moment itself, but the tokens of its locks are log indexes."""
    tokens = set()

    async def start(job: str) -> None:
        tokens.add(await cluster.replicas["a"].do(Pool.start, "w1", job))

    async with open_cluster(Pool, names=["a"]) as cluster:
        await start("first")
        async with trio.open_nursery() as nursery:
            for job in "abcdefgh":
                nursery.start_soon(start, job)
    assert 9 == len(tokens)


async def test_a_direct_call_on_a_served_object_is_refused(autojump_clock):
    made: list[Pool] = []

    def make() -> Pool:
        made.append(Pool())
        return made[-1]

    async with open_cluster(make, names=["a"]) as cluster:
        for _ in range(2):
            pool = cluster.replicas["a"]
            with pytest.raises(TypeError, match=r"replica\.do\(Pool\.start"):
                made[-1].start("w1", "reports")
            with pytest.raises(TypeError, match=r"replica\.do\(Counter\.add"):
                made[-1].calls.add(5)
            with pytest.raises(TypeError, match=r"replica\.do\(Counter\.add"):
                await pool.read(lambda it: it.calls.add(5))
            assert 5 == Pool().calls.add(5)  # an object of a test is not served
            await pool.server.take_snapshot()
            await cluster.stop("a")
            await cluster.start("a")
    made[-1].calls.add(5)  # nor is one whose server has stopped


LATER_CLASSES = """
@define
class Stock:
    items: list[Item] = field(factory=list)

    @command
    def merge(self, other: Stock, item: Item) -> None:
        self.items += [*other.items, item]

@define
class Item:
    name: str
"""


@pytest.mark.skipif(sys.version_info < (3, 14), reason="annotations are lazy from Python 3.14 on")
def test_an_annotation_may_name_a_later_class(monkeypatch):
    """It needs no quotes, because the annotations are read when the server starts."""
    module: Any = type(sys)("stock")
    monkeypatch.setitem(sys.modules, "stock", module)
    vars(module).update(define=define, field=field, command=command)
    exec(compile(LATER_CLASSES, "stock", "exec", dont_inherit=True), vars(module))
    pear, plum = module.Item("pear"), module.Item("plum")
    machine = Replicated(module.Stock())
    machine.apply(log(encode(module.Stock.merge, module.Stock([pear]), plum)))
    assert [pear, plum] == machine.state.items


def test_a_command_of_a_class_with_slots_can_call_the_one_that_it_overrides():
    """To add the slots, attrs has replaced the class that `super()` was compiled for."""

    @define
    class Total:
        value: int = 0

        @command
        def add(self, number: int) -> int:
            self.value += number
            return self.value

    @define
    class Doubled(Total):
        @command
        def add(self, number: int) -> int:
            return super().add(2 * number)

    assert 6 == Doubled().add(3)


SCRIPT = """
import subprocess, sys
from dataclasses import dataclass, field
import cloudpickle
from quorum import NOW, Moment, command
from quorum.batteries import Table
from quorum.blocking import connect, serve

class Refused(Exception):
    pass

@dataclass(frozen=True)
class Seat:
    owner: str

@dataclass
class Hall:
    seats: Table[int, Seat] = field(default_factory=Table)

    @command
    def sell(self, number: int, owner: str, at: Moment = NOW) -> Seat:
        if number in self.seats:
            raise Refused(number)
        self.seats.put(number, Seat(owner))
        return self.seats[number]

address = sys.argv[1]

def work():
    with connect(address, timeout=60) as hall:
        print(hall.do(Hall.sell, 2, "bo") == Hall().sell(2, "bo"))
        try:
            hall.do(Hall.sell, 1, "bo")
        except Refused as error:
            print(error.args == (1,))

cloudpickle.dumps(work)
with serve(Hall(), data_dir="data", bind=address, timeout=60) as hall:
    hall.do(Hall.sell, 1, "eva")
    worker = "import pickle, sys; pickle.load(sys.stdin.buffer)()"
    subprocess.run([sys.executable, "-c", worker], input=cloudpickle.dumps(work), check=True)
"""


@pytest.mark.long
def test_cloudpickle_sends_the_class_of_a_script_to_a_worker(tmp_path):
    """joblib, Dask and Ray send it by value, before or after it has been served."""
    pytest.importorskip("cloudpickle")
    (tmp_path / "script.py").write_text(SCRIPT)
    line = [sys.executable, "script.py", f"127.0.0.1:{free_ports(1)[0]}"]

    assert "True\nTrue\n" == subprocess.check_output(line, cwd=tmp_path, text=True, timeout=90)
