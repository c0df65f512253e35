"""The context of a running command or query: the caller, the moment and the other parts."""

from __future__ import annotations

import inspect
from collections.abc import Container
from contextvars import ContextVar
from typing import Any, Final, Generic, TypeVar

import attrs
from attrs import frozen

import quorum
from catalog._cluster.callers import Caller
from catalog._cluster.validation import evolve_unchecked
from catalog.errors import ConfigError, Refusal, Refused

T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)

REACTION_DEPTH_MAX: Final = 32
"""Reactions may cause further ones up to this depth. A `RecursionError` would stop all servers."""
_DEPTH: Final = ContextVar("depth", default=0)
RECOVERY: Final = "recovery"
"""The key of the only row of `Indexes.floors`."""


@frozen
class Reply(quorum.Immutable, Generic[T_co]):
    """The result of a blocking query. Readers share it if its value is immutable."""

    value: T_co
    index: int
    """The index to pass as `after` to wait for the next change. It can go backwards if a stale read
    reaches a lagging server, or if the cluster was rebuilt from scratch."""
    age: float = 0.0
    """Seconds since the value was last known to be current, or 0 if it is current."""
    known_leader: bool = True
    """True if the server was in contact with a leader."""
    cached: bool = False
    """True if the agent answered from its cache."""
    filtered: bool = False
    """True if the caller's token may not read the whole result."""
    partial: bool = False
    """True if the agent could not query every source, so the result may be incomplete."""

    def visible_to(self, caller: Caller) -> Reply[T_co]:
        """See `Caller.visible`."""
        value = caller.visible(self.value)
        if value is self.value and not caller.filtered:
            return self
        is_filtered = self.filtered or caller.filtered
        return evolve_unchecked(self, value=value, filtered=is_filtered)


def registry() -> Any:
    """Return the whole replicated object whose command or query is running."""
    return quorum.current_call().root


def caller() -> Caller:
    """Return the current caller's permissions. In a command they are the same on all servers."""
    call = quorum.current_call()
    current: Caller = call.root.tokens._permissions_of(call.caller)  # noqa: SLF001 - hidden from clients
    return current


def now() -> quorum.Moment:
    """Return the index and the cluster time of the running command.

    In a unit test or a query, this returns `quorum.NOW`. Reading its fields in a query raises
    `TypeError`.
    """
    call = _current_call_or_none()
    if call is None or not call.is_command:
        return quorum.NOW
    return call.at


def _current_call_or_none() -> quorum.Call | None:
    """Return the running call, or `None` if a unit test has called a command as a plain method.

    Raises `RuntimeError` in a command of a replicated class that is not `quorum.Guarded`.
    """
    try:
        return quorum.current_call()
    except RuntimeError:
        is_on_server = _served_moment(None) is not quorum.NOW
        if is_on_server:  # the replicated class is not a registry, which is a mistake
            raise
        return None


@quorum.command
def _served_moment(_self: None, at: quorum.Moment = quorum.NOW) -> quorum.Moment:
    """Return the moment of the command that a server is applying, or `NOW` outside a server.

    The decorator fills in `at`. It expects a method, hence the unused first parameter.
    """
    return at


def lowest_index() -> int:
    """Return the lowest index that a reply may have: the index of the last recovery, or else 1."""
    return registry().indexes.floors.get(RECOVERY) or 1


def reply(value: T, index: int) -> Reply[T]:
    """Return the result of a query, without the parts that its caller may not read."""
    unfiltered = Reply(value, max(index, lowest_index()))
    return unfiltered.visible_to(caller())


def announce(event: str, *details: object) -> None:
    """Call `_on_EVENT` on each part that defines it, and then on the registry.

    This lets a part react to the removal of a session or node within the same command, without the
    announcing part knowing about it. A part added by an upgrade reacts only once all servers have
    it.

    Each reaction gets `details` as its arguments. Raises `RuntimeError` if reactions are nested
    more than `REACTION_DEPTH_MAX` deep.
    """
    if (call := _current_call_or_none()) is None:
        return
    depth = _DEPTH.get()
    if depth >= REACTION_DEPTH_MAX:
        raise RuntimeError(f"reactions have caused each other {depth} times, last `_on_{event}`")
    parts = _reacting_parts(call.root, without=call.new_fields)
    method_name = f"_on_{event}"
    token = _DEPTH.set(depth + 1)
    try:
        for part in parts:
            reaction = getattr(part, method_name, None)
            if reaction is not None:
                reaction(*details)
    finally:
        _DEPTH.reset(token)


def _reacting_parts(root: Any, *, without: Container[str] = ()) -> list[Any]:
    """Return a registry's parts, except those named in `without`, and then the registry itself."""
    names = (field.name for field in attrs.fields(type(root)))
    parts = [getattr(root, name) for name in names if name not in without]
    return [*parts, root]


def check_reactions(root: Any) -> None:
    """Raise `ConfigError` for a reaction whose body would not run when `announce` calls it."""
    for part in _reacting_parts(root):
        for name, method in inspect.getmembers(type(part)):
            if name.startswith("_on_") and _is_async_or_generator(method):
                raise ConfigError(
                    f"{type(part).__name__}.{name} would never run: a reaction runs within a "
                    f"command, so it must not use `async` or `yield`"
                )


def _is_async_or_generator(function: object) -> bool:
    return (
        inspect.iscoroutinefunction(function)
        or inspect.isgeneratorfunction(function)
        or inspect.isasyncgenfunction(function)
    )


def written(new: T, old: Any) -> T:
    """Return the row `new` with the create and modify indexes that the running command gives it.

    `old` is the row that it replaces, or `None` if there is none.
    """
    index = now().index
    created = index if old is None else old.create_index
    return evolve_unchecked(new, create_index=created, modify_index=index)


def check_cas(cas: int | None, old: Any, subject: str, *names: str) -> None:
    """Raise `Refused` if the index of `old` (`None` if absent) does not match `cas`.

    `cas` (compare and set) is the modify index that the row must have, 0 if it must not exist, or
    `None` to skip the comparison. `subject` describes the row, with a `%r` for each of the names.
    """
    if cas is None:
        return
    # A built-in row has the index 0, but `cas=0` demands a missing row.
    is_missing_as_expected = cas == 0 and old is None
    has_expected_index = cas != 0 and old is not None and old.modify_index == cas
    if is_missing_as_expected or has_expected_index:
        return
    actual = "does not exist" if old is None else f"is at index {old.modify_index}"
    raise Refused(
        f"{subject % names} {actual}, and {cas} was expected: read it again and decide then",
        Refusal.CONFLICT,
    )
