"""A registry's replicated object without a server: the test applies its commands."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from inspect import signature
from typing import Any, Concatenate, ParamSpec, TypeVar

import attrs

import quorum
from catalog._registry.base import BaseRegistry
from catalog._registry.standard import Registry
from quorum._machine.running import RunningCommand, context_of
from quorum._objects.guarded import check_call, run_as
from quorum._objects.topics import Topic, noting_reads

P = ParamSpec("P")
T = TypeVar("T")


_signature_of = cache(signature)


@cache
def _machine_for(kind: type) -> quorum.lowlevel.Replicated[Any]:
    """Return one machine for all snapshots of a class, because making one is slow."""
    return quorum.lowlevel.Replicated(kind())


class Store:
    """Runs calls as a server does: with a moment, a caller, and undo after an error."""

    def __init__(self, state: BaseRegistry | None = None) -> None:
        self.state: Any = state or Registry()
        self.index, self.time = 0, 0.0
        """The moment of the last command. A test may move both forward."""
        self.term = 1
        self.token: str | None = None
        """The token of the calls; `None`: the server itself makes them."""
        self.changed: set[Topic] = set()
        """The topics that the last command has changed."""
        self.depends: set[Topic] = set()
        """The topics that the last query has read. A watch of it wakes when one of them changes."""

    def do(
        self, command: Callable[Concatenate[Any, P], T], /, *args: P.args, **kwargs: P.kwargs
    ) -> T:
        call, part = self._checked(command, args, kwargs, is_command=True)
        self.index, self.changed = self.index + 1, set()
        call = attrs.evolve(call, at=quorum.Moment(self.index, self.time), term=self.term)
        context = context_of(RunningCommand(call.at, changed=self.changed))
        return context.run(run_as, call, command, part, *args, **kwargs)

    def read(
        self, query: Callable[Concatenate[Any, P], T], /, *args: P.args, **kwargs: P.kwargs
    ) -> T:
        with noting_reads() as self.depends:
            call, part = self._checked(query, args, kwargs, is_command=False)
            return run_as(call, query, part, *args, **kwargs)

    def pass_time(self, seconds: float) -> None:
        """Let cluster time pass, and tick each part in which something is due, as a leader does."""
        self.time += seconds
        for path, part in self._parts():
            due = part.next_expiry() if isinstance(part, quorum.lowlevel.Expiring) else None
            if due is not None and due <= self.time:
                self.index += 1
                at = quorum.Moment(self.index, self.time)
                call = quorum.Call("", path, type(part).tick, {}, self.state, True, at)
                call = attrs.evolve(call, term=self.term)
                context_of(RunningCommand(at, changed=self.changed)).run(run_as, call, part.tick)

    def copy(self) -> Store:
        """Return another replica, which is restored from a snapshot of this one."""
        kind: type = type(self.state)
        machine = _machine_for(kind)
        machine.restore(self.snapshot())
        other = Store(machine.state)
        other.index, other.time = self.index, self.time
        return other

    def snapshot(self) -> bytes:
        kind: type = type(self.state)
        machine = _machine_for(kind)
        machine.state = self.state
        return machine.snapshot()

    def _parts(self) -> list[tuple[tuple[str, ...], Any]]:
        names = [field.name for field in attrs.fields(type(self.state))]
        return [((), self.state), *(((name,), getattr(self.state, name)) for name in names)]

    def _checked(self, method, args, kwargs, *, is_command: bool) -> tuple[quorum.Call, Any]:
        path, part = next(
            pair
            for pair in self._parts()
            if getattr(type(pair[1]), method.__name__, None) is method
        )
        bound = _signature_of(method).bind(part, *args, **kwargs)
        bound.apply_defaults()
        arguments = dict(list(bound.arguments.items())[1:])
        caller = "" if self.token is None else quorum.caller_of(self.token)
        call = quorum.Call(caller, path, method, arguments, self.state, is_command)
        check_call(call)
        return call, part
