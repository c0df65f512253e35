"""The exception of a command reaches its caller as its own class, and as `CommandFailed`."""

import copy
import pickle
import sqlite3
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass
from datetime import timedelta
from enum import Enum, Flag, IntEnum, StrEnum
from multiprocessing import get_context
from uuid import UUID

import cbor2
import pytest
from attrs import define, frozen
from pydantic import TypeAdapter, ValidationError

import quorum
from quorum import CommandFailed, Unavailable, command, errors
from quorum._machine import result_codec
from quorum._machine.state_machine import result_or_raise
from quorum._objects.failures import as_original_type, failure_of
from quorum.batteries import Counter


class SoldOut(LookupError):
    def __init__(self, item, *, left):
        super().__init__(f"{item} is sold out")
        self.item, self.left = item, left


@frozen
class Refused(Exception):
    code: object


@frozen
class RaisedInScript(Exception):
    code: object


class Reason(Enum):
    FROZEN = "frozen"


class Status(IntEnum):
    GONE = 410


Colour = StrEnum("Colour", "RED")
Rights = Flag("Rights", "READ WRITE")


@dataclass(frozen=True)
class Shortage:
    reasons: list[Reason]
    wait: timedelta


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
    """It has its arguments, its attributes and its text, which an application may show."""
    item, links = UUID(int=1), quorum.lowlevel.MemoryNetwork().link("a")
    storage = quorum.lowlevel.MemoryStorage(members=quorum.lowlevel.Members(["a"]))
    async with quorum.lowlevel.open_replica("a", Shop(), storage=storage, links=links) as shop:
        with pytest.raises(SoldOut, match=f"^{item} is sold out$") as caught:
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


@pytest.mark.parametrize(
    "value",
    [
        Reason.FROZEN,
        Status.GONE,
        Colour.RED,
        Rights.READ | Rights.WRITE,
        Shortage([Reason.FROZEN], timedelta(1)),
        timedelta(1),
        {"a", "b"},
    ],
    ids=lambda value: type(value).__name__,
)
def test_arguments_and_attributes_of_supported_types_keep_their_classes(value):
    arrived = at_caller(SoldOut("pear", left=value))
    in_slot = pickle.loads(pickle.dumps(at_caller(Refused(value))))
    text, argument = at_caller(ValueError("no", value)).args

    assert (arrived.args, text) == (("pear is sold out",), "no")
    for received in (arrived.left, in_slot.code, argument):
        assert (type(received), received) == (type(value), value)


def test_a_set_in_an_exception_is_encoded_alike_on_all_servers():
    """These two sets are equal, but iterate in different orders."""
    assert failure_of(Refused({0, 8})).details == failure_of(Refused({8, 0})).details


@pytest.mark.parametrize("left", [object(), list(range(1000)), [Reason.FROZEN]])
def test_reading_an_attribute_that_was_not_sent_says_why(left, monkeypatch):
    """A default of the class does not hide the loss. The other attributes and arguments arrive."""
    monkeypatch.setattr(SoldOut, "left", 0, raising=False)
    arrived, kind = at_caller(SoldOut("pear", left=left)), type(left).__name__

    assert arrived.item == "pear"
    for error in (arrived, pickle.loads(pickle.dumps(arrived))):
        with pytest.raises(AttributeError, match=rf"`left` of SoldOut did not reach .*\({kind}\)"):
            _ = error.left
    arguments = at_caller(ValueError("no", left)).args
    assert repr(arguments) == f"('no', <{kind} object that did not reach the caller>)"


def test_a_caller_that_lacks_the_class_of_an_attribute_gets_the_exception():
    """An `IntEnum` member then arrives as an integer."""
    rename = lambda data: data.replace(b"Reason", b"Newest").replace(b"Status", b"Latest")
    arrived = at_caller(SoldOut(Status.GONE, left=Reason.FROZEN), rename)

    assert (type(arrived.item), arrived.item) == (int, 410)
    with pytest.raises(AttributeError, match="has not imported"):
        _ = arrived.left


@pytest.mark.parametrize("script", ["__main__", "__mp_main__"])
def test_an_exception_from_a_script_reaches_a_caller_that_imports_the_script(script):
    """Only its name identifies the class, so no other loaded module may use that name."""
    details = failure_of(RaisedInScript(Reason.FROZEN)).details
    details = details.replace(cbor2.dumps(__name__), cbor2.dumps(script))
    arrived = as_original_type(CommandFailed("no", details=details))

    assert isinstance(arrived, RaisedInScript)
    assert arrived.code is Reason.FROZEN


@pytest.mark.parametrize("modules", [("__main__", "library"), ("library", "__main__")])
def test_an_exception_is_not_mistaken_for_one_with_its_name_in_another_module(modules):
    """A script's class matches that of any module, and the one defined last used to win."""
    kind, other = (type(f"In_{modules[0]}", (Exception,), {"__module__": it}) for it in modules)

    assert isinstance(at_caller(kind()), kind)
    assert isinstance(at_caller(other()), other)


def test_a_caller_of_the_previous_release_can_read_the_details():
    """0.11 expects three items, so the packed values must be hidden among the attributes."""
    _, _, attributes = cbor2.loads(failure_of(SoldOut(Status.GONE, left=Reason.FROZEN)).details)

    assert {name: it for name, it in attributes.items() if name[0] != "_"} == {"item": 410}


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


@pytest.mark.parametrize("error", [KeyError("a: b"), ValueError(), ValueError("ValueError: x")])
def test_the_text_of_an_exception_is_unchanged(error):
    assert str(error) == str(at_caller(error))


def test_the_temporary_errors_cover_an_outage_a_rollout_and_a_restore():
    """A mistake of the caller is none of them."""
    for kind in (
        errors.Overloaded,
        errors.Indeterminate,
        errors.NotUpgraded,
        errors.ClusterRecovered,
    ):
        assert issubclass(kind, quorum.TEMPORARY_ERRORS)
    for mistake in (CommandFailed, errors.Denied, errors.ChangeRefused, errors.ConfigError):
        assert not issubclass(mistake, quorum.TEMPORARY_ERRORS)


def test_a_query_that_is_passed_to_do_is_referred_to_read():
    with pytest.raises(TypeError, match="or use `read`"):
        quorum.lowlevel.encode(Counter.get)
