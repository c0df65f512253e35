"""The exception of a command reaches its caller as its own class, and as `CommandFailed`."""

import copy
import pickle
import sqlite3
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context
from uuid import UUID

import pytest
from attrs import define, frozen
from pydantic import TypeAdapter, ValidationError

import quorum
from quorum import CommandFailed, Unavailable, command, errors
from quorum._machine import result_codec
from quorum._machine.state_machine import result_or_raise
from quorum._objects.failures import as_original_type, failure_of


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
        result_or_raise(result_codec.decode(data))
    return as_original_type(caught.value)


async def test_do_raises_the_exception_of_the_command(autojump_clock):
    """It has its arguments and attributes, and the text of a `CommandFailed`."""
    item, links = UUID(int=1), quorum.lowlevel.MemoryNetwork().link("a")
    storage = quorum.lowlevel.MemoryStorage(members=quorum.lowlevel.Members(["a"]))
    async with quorum.lowlevel.open_replica("a", Shop(), storage=storage, links=links) as shop:
        with pytest.raises(SoldOut, match=f"^SoldOut: {item} is sold out$") as caught:
            await shop.do(Shop.order, item)

    error = caught.value
    assert (error.args, error.item, error.left) == ((f"{item} is sold out",), item, 0)
    assert isinstance(error, CommandFailed)
    assert str(pickle.loads(pickle.dumps(error))) == str(error)


@pytest.mark.parametrize(
    "error", [KeyError(1), sqlite3.IntegrityError("twice"), PermissionError("no"), Refused(404)]
)
def test_exceptions_of_all_kinds_reach_the_caller(error):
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
def test_an_exception_that_would_mislead_the_caller_becomes_a_generic_failure(error):
    """It would repeat the command, or end a loop silently."""
    assert type(at_caller(error)) is CommandFailed


@pytest.mark.parametrize("left", [{"a", "b"}, object(), list(range(1000))])
def test_an_exception_attribute_that_does_not_round_trip_is_dropped(left):
    """A large attribute is dropped too. The other attributes arrive."""
    arrived = at_caller(SoldOut("pear", left=left))

    assert arrived.item == "pear"
    assert not hasattr(arrived, "left")


COPIES = [copy.copy, copy.deepcopy, lambda error: pickle.loads(pickle.dumps(error))]


@pytest.mark.parametrize("make_copy", COPIES, ids=["copy", "deepcopy", "pickle"])
@pytest.mark.parametrize(
    "error", [SoldOut(UUID(int=1), left=2), KeyError(("a", 1)), Refused(404), PermissionError("no")]
)
def test_a_copy_of_an_exception_keeps_its_class(error, make_copy):
    """It also keeps its arguments, attributes, text and notes, however often it is copied."""
    arrived = at_caller(error)
    object.__setattr__(arrived, "__notes__", ["in a worker"])

    copied = make_copy(make_copy(arrived))

    assert isinstance(copied, type(error))
    assert isinstance(copied, CommandFailed)
    assert (copied.args, str(copied)) == (error.args, str(arrived))
    assert copied.__notes__ == ["in a worker"]
    for name in ("left", "code"):
        assert getattr(copied, name, None) == getattr(error, name, None)


def test_an_exception_of_a_local_class_can_be_pickled():
    """`pickle` could not import its class."""

    class Local(LookupError):
        pass

    assert isinstance(pickle.loads(pickle.dumps(at_caller(Local(1)))), Local)


@pytest.mark.parametrize("make_copy", COPIES, ids=["copy", "deepcopy", "pickle"])
def test_our_own_errors_can_be_copied(make_copy):
    """They keep what says whether the request has happened."""
    for error in (
        Unavailable("late"),
        errors.SessionExpired("ended", never_happened=True),
        errors.NotLeader(None, ("ann",)),
        CommandFailed("no", details=b"x"),
    ):
        copied = make_copy(error)
        assert (type(copied), str(copied), vars(copied)) == (type(error), str(error), vars(error))


def fail_in_a_worker():
    import tarfile  # noqa: PLC0415 - the parent need not have it

    raise at_caller(tarfile.ReadError("empty"))


@pytest.mark.long
def test_an_exception_leaves_a_worker_process_with_its_class():
    """The parent imports that class if it has not done so yet."""
    with ProcessPoolExecutor(1, get_context("spawn")) as pool:
        error = pool.submit(fail_in_a_worker).exception()
    assert (type(error).__name__, error.args) == ("ReadError", ("empty",))


class Slotted(Exception):
    __slots__ = ("code",)
    code: int


def test_exception_attributes_outside_the_dict_reach_the_caller():
    """They are in slots, or belong to a class that is written in C."""
    slotted = Slotted()
    slotted.code = 3
    undecodable = at_caller(UnicodeDecodeError("utf-8", b"a\xff", 1, 2, "invalid start byte"))

    assert pickle.loads(pickle.dumps(at_caller(slotted))).code == 3
    assert (undecodable.start, undecodable.reason) == (1, "invalid start byte")


def test_an_exception_whose_text_is_not_unicode_keeps_its_class():
    """Python decodes a file name that is not UTF-8 into such a text."""
    assert isinstance(at_caller(ValueError("caf\udce9")), ValueError)
