"""An error of one computer stops its server; an error of the command is the command's result."""

from __future__ import annotations

import decimal
import errno
import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any, ClassVar

import pytest
import trio
from attrs import define, field

from quorum import CommandFailed, command, migration
from quorum._machine.state_machine import WithoutResult
from quorum._objects.commands import encode
from quorum.errors import MachineFailed
from quorum.lowlevel import CommandMachine, Entries, Failed, Members, Replicated
from quorum.testing import Cluster, open_cluster


def apply(machine, payload=b""):
    return machine.apply(Entries(1, (1,), (0,), b"\0", (payload,)))[0]


def throw(error):
    raise error


def recurse():
    recurse()


def wrapped():
    try:
        throw(MemoryError())
    except MemoryError:
        raise ValueError("it did not work") from None


def run_sql(*statements):
    with closing(sqlite3.connect(":memory:")) as database:
        for statement in ("create table t (x unique)", *statements):
            database.execute(statement)


class Unprintable(Exception):
    """An exception without a text."""

    def __str__(self):
        raise TypeError


LOCAL = {
    "memory": lambda: throw(MemoryError()),
    "disk": lambda: throw(OSError(errno.ENOSPC, "full")),
    "file": lambda: Path("/no/such/file").read_bytes(),
    "stack": recurse,
    "import": lambda: __import__("not_installed_here"),
    "wrapped": wrapped,
    "group": lambda: throw(ExceptionGroup("both", [KeyError(), MemoryError()])),
    "declared": lambda: throw(MachineFailed("the device is gone")),
    "sqlite": lambda: run_sql("pragma max_page_count=3", "insert into t values (zeroblob(99999))"),
}
DETERMINISTIC = {
    "key": lambda: throw(KeyError("missing")),
    "permission": lambda: throw(PermissionError("only for admins")),
    "timeout": lambda: throw(TimeoutError("the offer has expired")),
    "unprintable": lambda: throw(Unprintable()),
    "constraint": lambda: run_sql("insert into t values (1), (1)"),
    "syntax": lambda: run_sql("selekt"),
}


class Bytes(CommandMachine):
    """Calls the function that a command names."""

    def command(self, entry):
        """Fail."""
        (LOCAL | DETERMINISTIC)[entry.payload.decode()]()

    def snapshot(self):
        """There is no state."""
        return b""

    def restore(self, snapshot):
        """There is no state."""


@define
class Parcel:
    """A value that needs memory when it is decoded or encoded."""

    short: ClassVar[bool] = False
    weight: int = 0

    def __getattribute__(self, name):
        if Parcel.short and name == "weight":
            raise MemoryError
        return object.__getattribute__(self, name)

    def __attrs_post_init__(self):
        _ = self.weight


PARCEL = Parcel()


@define
class Notes:
    """A replicated object whose commands can fail in each stage."""

    short: ClassVar[list[Notes]] = []
    lines: list[str] = field(factory=list)

    @command
    def fail(self, how: str) -> None:
        """Call the function with this name."""
        (LOCAL | DETERMINISTIC)[how]()

    @command
    def add(self, line: str) -> None:
        """Add a line, unless this replica is short of memory."""
        if any(self is machine for machine in self.short):
            raise MemoryError
        self.lines.append(line)

    @command
    def send(self, parcel: Parcel) -> None:
        """Take a parcel."""

    @command
    def fetch(self) -> Parcel:
        """Return a parcel."""
        return PARCEL

    @command
    def loop(self) -> list[Any]:
        """Return a list that contains itself."""
        result: list[Any] = []
        result.append(result)
        return result

    @command
    def third(self) -> str:
        """Divide with the precision of the current context."""
        return str(decimal.Decimal(1) / 3)


@define
class Share:
    """A state whose migration depends on the context."""

    part: str = ""

    @command
    def clear(self) -> None:
        """Forget the part."""
        self.part = ""

    @migration(2)
    def divide(self) -> None:
        """Divide with the precision of the current context."""
        self.part = str(decimal.Decimal(1) / 3)


def attempts(how):
    return [(Bytes(), how.encode()), (Replicated(Notes()), encode(Notes.fail, how))]


@pytest.mark.parametrize("how", LOCAL)
def test_a_node_local_error_is_not_a_command_result(how):
    """It propagates from `apply`, even if the application has wrapped it."""
    local = (MemoryError, OSError, RecursionError, ImportError, MachineFailed, sqlite3.Error)
    for machine, payload in attempts(how):
        with pytest.raises(local):
            apply(machine, payload)


@pytest.mark.parametrize("how", DETERMINISTIC)
def test_a_deterministic_error_is_the_result(how):
    """This holds even while the proposer handles a local error of its own."""
    for machine, payload in attempts(how):
        assert isinstance(apply(machine, payload), Failed)
        try:
            throw(OSError(errno.EPIPE, "the proposer's socket"))
        except OSError:
            assert isinstance(apply(machine, payload), Failed)


def test_a_node_local_error_in_serialization_is_not_a_command_result(monkeypatch):
    """Decoding and encoding need memory, too."""
    machine, payloads = Replicated(Notes()), [encode(Notes.send, PARCEL), encode(Notes.fetch)]
    monkeypatch.setattr(Parcel, "short", True)
    for payload in payloads:
        with pytest.raises(MemoryError):
            apply(machine, payload)


def test_a_result_that_contains_itself_stops_no_server():
    """Its `RecursionError` is the same everywhere."""
    assert isinstance(apply(Replicated(Notes()), encode(Notes.loop)), WithoutResult)


async def test_the_context_of_a_caller_does_not_reach_a_command(autojump_clock):
    """A lone caller's command is applied in that caller's task."""
    async with open_cluster(Notes, names=["a"]) as cluster:
        with decimal.localcontext(prec=3):
            thirds = {await cluster.replicas["a"].do(Notes.third) for _ in range(20)}
            assert apply(Replicated(Notes()), encode(Notes.third)).endswith(b"3" * 28)
    assert {"0." + "3" * 28} == thirds


async def test_the_context_of_the_process_does_not_reach_a_migration(autojump_clock):
    """The server's tasks have inherited it."""
    with decimal.localcontext(prec=3):
        async with open_cluster(Share, names=["a"]) as cluster:
            await cluster.servers["a"].upgrade(2)
            assert "0." + "3" * 28 == await cluster.replicas["a"].read_stale(lambda it: it.part)


async def test_the_server_stops_and_applies_the_entry_after_its_restart(
    autojump_clock, monkeypatch
):
    """The others continue, and a deterministic error stops none of them."""
    failures = {}

    class Surviving(Cluster[Notes]):
        def failed(self, name, error):
            failures[name] = error

    async with trio.open_nursery() as nursery:
        cluster = Surviving(nursery, Notes, Members(voters="abc"))
        await cluster.start()
        with pytest.raises(CommandFailed, match="only for admins"):
            await cluster.replicas["a"].do(Notes.fail, "permission")
        monkeypatch.setattr(Notes, "short", [cluster.machines["c"]])
        await cluster.replicas["a"].do(Notes.add, "milk")
        with trio.fail_after(5):
            await cluster.wait_ended("c")
        await cluster.start("c")

        assert ["milk"] == await cluster.replicas["c"].read(lambda notes: notes.lines)
        assert ["c"] == list(failures)
        assert "MemoryError" in str(failures["c"])
        nursery.cancel_scope.cancel()
