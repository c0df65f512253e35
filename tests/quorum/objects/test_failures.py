"""The exception of a command reaches its caller as its own class, and as `CommandFailed`."""

import pickle
import sqlite3
from uuid import UUID

import pytest
from attrs import define, frozen
from pydantic import TypeAdapter, ValidationError

import quorum
from quorum import CommandFailed, Unavailable, command
from quorum.machine import result_codec
from quorum.machine.state_machine import succeeded
from quorum.objects.failures import as_own_type, failure_of


class SoldOut(LookupError):
    def __init__(self, item, *, left):
        super().__init__(f"{item} is sold out")
        self.item, self.left = item, left


@frozen
class Refused(Exception):
    code: int


@define
class Shop:
    left: int = 0

    @command
    def order(self, item: UUID) -> None:
        raise SoldOut(item, left=self.left)


def at_caller(error, change=lambda data: data):
    """Return what a caller gets, if the result comes from the sessions in a snapshot."""
    data = change(result_codec.encode(failure_of(error), bytes_max=1 << 20))
    with pytest.raises(CommandFailed) as caught:
        succeeded(result_codec.decode(data))
    return as_own_type(caught.value)


async def test_do_raises_the_exception_of_the_command(autojump_clock):
    """It has its arguments and attributes, and the text of a `CommandFailed`."""
    item, links = UUID(int=1), quorum.MemoryNetwork().link("a")
    storage = quorum.MemoryStorage(members=quorum.Members(["a"]))
    async with quorum.open_replica("a", Shop(), storage=storage, links=links) as shop:
        with pytest.raises(SoldOut, match=f"^SoldOut: {item} is sold out$") as caught:
            await shop.do(Shop.order, item)

    error = caught.value
    assert (error.args, error.item, error.left) == ((f"{item} is sold out",), item, 0)
    assert isinstance(error, CommandFailed)
    assert str(pickle.loads(pickle.dumps(error))) == str(error)


@pytest.mark.parametrize(
    "error", [KeyError(1), sqlite3.IntegrityError("twice"), PermissionError("no"), Refused(404)]
)
def test_exceptions_of_all_kinds_arrive(error):
    """Classes written in C and those with slots work, too."""
    arrived = at_caller(error)

    assert isinstance(arrived, type(error))
    assert (arrived.args, getattr(arrived, "code", 0)) == (error.args, getattr(error, "code", 0))


def test_a_class_that_the_caller_cannot_use_arrives_as_its_base():
    """The caller may have an older release, and some classes allow no subclasses."""
    unknown = at_caller(SoldOut("", left=0), lambda data: data.replace(b"SoldOut", b"Unknown"))
    with pytest.raises(ValidationError) as invalid:
        TypeAdapter(int).validate_python("x")

    assert isinstance(unknown, LookupError)
    assert not isinstance(unknown, SoldOut)
    assert isinstance(at_caller(invalid.value), ValueError)


@pytest.mark.parametrize("error", [Unavailable("no"), StopIteration(), StopAsyncIteration()])
def test_an_exception_that_would_mislead_the_caller_is_only_a_failure(error):
    """It would repeat the command, or end a loop silently."""
    assert type(at_caller(error)) is CommandFailed


@pytest.mark.parametrize("left", [{"a", "b"}, object(), list(range(1000))])
def test_an_attribute_that_would_arrive_changed_stays_behind(left):
    """So does a large one. The other attributes arrive."""
    arrived = at_caller(SoldOut("pear", left=left))

    assert arrived.item == "pear"
    assert not hasattr(arrived, "left")
