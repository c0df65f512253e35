"""Tells the code of a replicated object whether a command or a query is running.

When one command calls another, the inner one gets its `Moment` from here. If application code calls
a command directly, on an object that a server holds, the call is refused: the change would not be
in the log, so the other servers would never see it.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager
from contextvars import Context, ContextVar
from typing import TYPE_CHECKING, Any, Final

import attrs

from quorum._core.messages import Index
from quorumkit._behaviours import LIBRARY_VERSION, NEWEST_LIBRARY_VERSION


@attrs.frozen
class Moment:
    """The sequence number and time of a command.

    A moment is identical on every replica. A parameter of this type is filled in when the command
    is applied, and also when another command calls it:

        def acquire(self, owner: str, at: Moment = NOW) -> int: ...

    The default value is for type checkers and for tests that call the method directly. Queries do
    not receive a moment.
    """

    index: Index = 0
    """The call's unique, increasing sequence number.

    It is at least the log index, and higher if calls have shared log entries. Nested commands share
    the outer command's number.
    """
    time: float = 0.0
    """Cluster time in seconds, starting near 0; not a wall-clock time.

    It is monotonic and pauses while there is no leader.
    """
    version: int = 1
    """The cluster's active version: the version of the last `@migration` that has run."""

    if not TYPE_CHECKING:  # type checkers would accept any attribute

        def __getattr__(self, name: str) -> Any:
            """Supply the fields of `NOW`, which are left unset so that queries cannot use them."""
            if name not in _ZERO_MOMENT:
                raise AttributeError(f"'Moment' object has no attribute {name!r}")
            if IN_QUERY.get():
                raise TypeError(
                    "a query has no `Moment`, because cluster time advances only with commands: "
                    "mark the method with `@command` and call it with `do`, or let the caller pass "
                    "the time as an ordinary argument"
                )
            return _ZERO_MOMENT[name]


_ZERO_MOMENT: Final = attrs.asdict(Moment())

NOW: Final = object.__new__(Moment)
"""The default value for `Moment` parameters. In a query, reading its fields raises TypeError."""


@attrs.define
class RunningCommand:
    """The command that is being applied. Its sizes are equal on all servers, in any release."""

    moment: Moment
    call_bytes: int = 0
    """The size of the call in the log."""
    encode_result: Callable[[Any], object] = lambda _result: None
    """Encodes a result in the active schema. It returns no bytes object if that is impossible."""
    changed: set[Hashable] | None = None
    """Collects the topics that the command changes. None if no watch needs them."""


RUNNING_COMMAND: ContextVar[RunningCommand | None] = ContextVar("running", default=None)

IN_QUERY: ContextVar[bool] = ContextVar("in_query", default=False)
"""True while a query reads the object, which it must not change."""

_SERVERS: Final[list[Callable[[object], bool]]] = []
"""For each server in this process, a function that recognizes the server's object and its parts."""


def context_of(running: RunningCommand) -> Context:
    """Return the context of a command. It hides the process's variables, such as `decimal`'s."""
    context = Context()
    context.run(RUNNING_COMMAND.set, running)
    if (version := LIBRARY_VERSION.get()) != NEWEST_LIBRARY_VERSION:
        context.run(LIBRARY_VERSION.set, version)
    return context


@contextmanager
def serving(holds: Callable[[object], bool]) -> Iterator[None]:
    """Within the block, reject direct calls of commands on the objects that `holds` recognizes."""
    _SERVERS.append(holds)
    try:
        yield
    finally:
        _SERVERS.remove(holds)


def is_served(target: object) -> bool:
    """Return whether a server in this process holds this object."""
    return any(holds(target) for holds in tuple(_SERVERS))  # other threads start and stop servers
