"""Propagates a command's or query's exception so the caller can catch it by its original class.

The *details* of a failure are the names of the exception's classes, its arguments and its
attributes. The caller raises an exception that is an instance of both that class and
`CommandFailed`. The class must already be defined in the caller's process: nothing is imported, and
its `__init__` is not called.

Exceptions have no annotations, so a value that CBOR alone does not preserve, such as an enum member
or a dataclass, is *packed* with the name of its class. If that fails too, reading the attribute at
the caller raises an error that says so.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from enum import Enum
from functools import cache
from io import BytesIO
from operator import attrgetter
from types import MemberDescriptorType, new_class
from typing import Any, Final

import cbor2
from attrs import frozen

from quorum._machine.local_errors import describe, raise_if_local
from quorum._machine.state_machine import Failed, ServerTraceback
from quorum._values.conversion import Form
from quorum._values.object_graph import difference, exceeds_depth, field_names, has_more_values
from quorum._values.tuples import TUPLE_DECODERS, TUPLE_ENCODERS, loads_with_tuples
from quorum.errors import CommandFailed, Denied, QuorumError
from quorumkit._errors import ErrorWithOutcome
from quorumkit._functions import SCRIPT_MODULES
from quorumkit._read_only import read_only

VALUES_MAX: Final = 256
"""The size limit of one argument or attribute of an exception, in values; 1 KiB of text is one.

A larger one is not sent to the caller.
"""

_DEPTH_MAX: Final = 8

_PACKED: Final = "__quorum_packed__"
"""The entry among the attributes that holds the packed values."""

_NEVER_RERAISED: Final = (
    QuorumError,
    ErrorWithOutcome,
    StopIteration,
    StopAsyncIteration,
    BaseExceptionGroup,
)
"""Exception classes that are never re-raised, because the caller would misinterpret them."""


def failure_of(error: Exception) -> Failed:
    """Return the result of a method that has raised this exception; raise it if it is local."""
    reason = describe(error).encode(errors="replace").decode()
    return Failed(reason, details_of(error), ServerTraceback.later(error))


def details_of(error: BaseException) -> bytes:
    """Encode an exception for `as_original_type`."""
    classes = [(kind.__module__, kind.__qualname__) for kind in type(error).__mro__]
    own: Any = type(error)
    names = (*vars(error), *(field_names(own) or ()))
    attributes = {name: getattr(error, name, None) for name in names if not name.startswith("__")}
    attributes |= _slots(error)
    if isinstance(error, AttributeError):
        attributes.pop("obj", None)  # a part of the state, which the caller may not be meant to see
    args = error.args if all(map(_survives_round_trip, error.args)) else ()
    serializable = {
        name: value for name, value in attributes.items() if _survives_round_trip(value)
    }
    packed = {name: _pack(value) for name, value in attributes.items() if _needs_packing(value)}
    if packed or any(map(_needs_packing, error.args)):
        serializable[_PACKED] = [[_pack(value) for value in error.args], packed]
    return cbor2.dumps([classes, args, serializable], encoders=_ENCODERS)


def _slots(error: BaseException) -> dict[str, Any]:
    """Return the attributes in `__slots__`, and those of classes written in C, if they are set."""
    return {
        name: value
        for kind in type(error).__mro__
        for name, slot in vars(kind).items()
        if isinstance(slot, MemberDescriptorType) and not name.startswith("__")
        if (value := getattr(error, name, None)) is not None
    }


def as_original_type(failed: CommandFailed) -> CommandFailed:
    """Return the error as an instance of the method's exception, or of its nearest known base."""
    if not failed.details:
        return failed
    source = BytesIO(failed.details)
    classes, args, attributes = cbor2.load(source, semantic_decoders=TUPLE_DECODERS)
    if rest := source.read():
        failed.__cause__ = ServerTraceback(cbor2.loads(rest))
    packed_args, packed = attributes.pop(_PACKED, ([], {}))
    class_name = classes[0][1].rpartition(".")[2]
    text = str(failed).removeprefix(f"{class_name}: ")
    for kind in reversed(_find_exception_classes(classes)):
        args = [_unpack(value, kind.__module__) for value in packed_args] or args
        attributes |= {name: _unpack(value, kind.__module__) for name, value in packed.items()}
        with suppress(Exception):  # its `__init_subclass__` or its `__new__` may raise anything
            combined = _combined_class(kind)
            error: CommandFailed = combined.__new__(combined)
            own = {"args": tuple(args), "_reason": str(failed), "_encoded": failed.details}
            shown = {"_failure_text": text, "__cause__": failed.__cause__}
            return _with_attributes(error, attributes | own | shown)
    return failed


def with_class_name(error: Exception) -> str:
    """Return an error's text. For a method's exception, it begins with the name of its class."""
    return getattr(error, "_reason", str(error)) if isinstance(error, CommandFailed) else str(error)


def _with_attributes(error: CommandFailed, attributes: Mapping[str, Any]) -> CommandFailed:
    for name, value in attributes.items():
        object.__setattr__(error, name, value)  # the class may be frozen
    return error


def _get_attribute(error: Exception, name: str) -> Any:
    """Raise for a missing attribute. `__getattr__` would let a default of the class hide it."""
    value = object.__getattribute__(error, name)
    if isinstance(value, _Missing):
        raise AttributeError(  # noqa: TRY004 - `hasattr` must work
            f"the attribute `{name}` of {type(error).__name__} did not reach the caller, because "
            f"its value ({value.class_name}) is too large, has an unsupported type, or has a class "
            f"that this process has not imported: use a value that docs/raft/errors.md describes"
        )
    return value


def _reduce(error: Any) -> tuple[Any, ...]:
    """Tell `pickle` and `copy` to rebuild the error with `as_original_type`, as a client does."""
    classes = [kind for kind in type(error).__mro__ if _is_importable(kind)]
    return _rebuild, (classes, {**vars(error), "args": error.args})


def _rebuild(_imported: object, attributes: Mapping[str, Any]) -> CommandFailed:
    """Return a copy of an error. The first argument only makes `pickle` import its classes."""
    failed = CommandFailed(attributes["_reason"], details=attributes["_encoded"])
    return _with_attributes(as_original_type(failed), attributes)


def _is_importable(kind: type) -> bool:
    with suppress(AttributeError):
        return attrgetter(kind.__qualname__)(sys.modules.get(kind.__module__)) is kind
    return False


def _pack(value: Any) -> dict[str, Any]:
    """Return a value's class, and the value `as_is` or `converted` if that preserves it."""
    kind = type(value)
    packed = {"module": kind.__module__, "class": kind.__qualname__}
    if _survives_round_trip(value):
        packed["as_is"] = value  # an `IntEnum` is still of use to a caller that lacks its class
    with suppress(Exception):  # the class is arbitrary, so no error here may stop the server
        if _needs_packing(value) and _is_small(value):
            form = Form(kind)
            plain = form.plain(value)
            if _survives_round_trip(plain) and not difference(value, form.typed(plain), _DEPTH_MAX):
                packed["converted"] = plain
    return packed


def _unpack(packed: Mapping[str, Any], error_module: str) -> Any:
    """Undo `_pack`, or return `_Missing`."""
    modules = [packed["module"]]
    if SCRIPT_MODULES & {*modules, error_module}:  # the other side may import the script by name
        modules.append(error_module)
    for module in modules if "converted" in packed else ():
        with suppress(Exception):  # the class is unknown here, or that of another release
            return Form(attrgetter(packed["class"])(sys.modules[module])).typed(packed["converted"])
    return packed.get("as_is", _Missing(packed["class"]))


@frozen(repr=False)
class _Missing:
    """Stands for an argument or an attribute that has not reached the caller."""

    class_name: str

    def __repr__(self) -> str:
        return f"<{self.class_name} object that did not reach the caller>"


def _needs_packing(value: Any) -> bool:
    """Return whether CBOR would lose a value, or its class, as that of an `IntEnum` member."""
    return isinstance(value, Enum) or not _survives_round_trip(value)


def _is_small(value: Any) -> bool:
    return not has_more_values(value, VALUES_MAX) and not exceeds_depth(value, _DEPTH_MAX)


def _survives_round_trip(value: Any) -> bool:
    """Return whether a value arrives unchanged, and is encoded alike on all servers."""
    try:
        if not _is_small(value):
            return False
        copy = loads_with_tuples(cbor2.dumps(value, encoders=_ENCODERS))
        return difference(value, copy, _DEPTH_MAX) is None
    except Exception as error:  # noqa: BLE001 - the value stays behind
        raise_if_local(error)
        return False


def _reject_set(*_: object) -> None:
    raise TypeError("the order of a set differs between servers")


_SETS: Final = (set, frozenset, type(read_only(set, ())))
_ENCODERS: Final[dict[type, Any]] = {**TUPLE_ENCODERS, **dict.fromkeys(_SETS, _reject_set)}


def _find_exception_classes(classes: Sequence[Sequence[str]]) -> list[Any]:
    """Return the named exception classes that are defined in this process, base classes first."""
    exception_classes: list[type[Exception]] = [Exception]
    if [Denied.__module__, Denied.__qualname__] in map(list, classes):
        exception_classes.append(Denied)  # the one error of ours that a method is meant to raise
    for module, name in reversed(classes):
        matches = [
            kind
            for base in exception_classes
            for kind in base.__subclasses__()
            if kind.__qualname__ == name
            and (kind.__module__ == module or SCRIPT_MODULES & {kind.__module__, module})
            and not issubclass(kind, _NEVER_RERAISED)
        ]
        # A script has another name where it is imported, so that match is only a guess.
        exception_classes += [kind for kind in matches if kind.__module__ == module] or matches
    return exception_classes[1:]


@cache
def _combined_class(kind: type[Exception]) -> Any:
    """Return the subclass of an exception class and of `CommandFailed`."""
    namespace = {
        "__module__": kind.__module__,
        "__getattribute__": _get_attribute,
        "__str__": lambda self: self._failure_text,
        "__repr__": lambda self: f"CommandFailed({self._reason!r})",
        "__reduce__": _reduce,
        "__reduce_ex__": lambda self, _: _reduce(self),
    }
    return new_class(kind.__name__, (kind, CommandFailed), {}, lambda body: body.update(namespace))
