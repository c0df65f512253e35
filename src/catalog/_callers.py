"""Permissions as plain values: what a method needs, and what its caller may see.

The methods of the replicated class, and those that an agent offers, declare these in the same way:

    @needs(lambda self, key: Need("key", READ, key))    # read access to the key in an argument
    @needs(Need("operator", WRITE))
    @needs()                                            # any token that exists

A method without a declaration needs a management token. `catalog._registry.access` decides.
"""

from __future__ import annotations

import enum
import inspect
import json
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final, TypeAlias, TypeVar

from attrs import field, frozen

T = TypeVar("T")
F = TypeVar("F", bound=Callable[..., Any])


class Access(enum.Enum):
    """A level of access. Each level includes the ones before it, except `DENY`."""

    DENY = "deny"
    READ = "read"
    LIST = "list"
    """For keys only: read a key, and list the keys under a prefix."""
    WRITE = "write"

    def includes(self, wanted: Access) -> bool:
        """Return True if this level is enough for the wanted one."""
        return self is not Access.DENY and _LEVELS[self] >= _LEVELS[wanted]


_LEVELS: Final = {one: level for level, one in enumerate(Access)}
READ: Final = Access.READ
"""The access that a call needs to read something."""

WRITE: Final = Access.WRITE
"""The access that a call needs to change something."""


@frozen
class Need:
    """One permission, such as `Need("key", READ, "app/port")` or `Need("gpus", WRITE, "w1")`.

    A resource is one of Consul's, such as `node`, `key` or `operator`, or a name of your own.
    Policies grant the second kind by `feature "gpus" { policy = "write" }`, or for one name by
    `feature "gpus/w1"`. Without a name, `agent` means the agent that is called.
    """

    resource: str
    access: Access
    name: str = ""
    below: bool = False
    """True if the access must cover all names that begin with `name`."""
    instead: Need | None = None
    """Another permission that is enough as well."""
    is_default: bool = field(default=False, kw_only=True)
    """True if the method has no `needs`. Report-only mode never enforces such a need."""

    def __str__(self) -> str:
        name = json.dumps(self.name, ensure_ascii=False)
        about = f" on the whole prefix {name}" if self.below else f" on {name}" if self.name else ""
        why = " (the default for a method without @needs)" if self.is_default else ""
        return f"'{self.resource}:{self.access.value}'{about}{why}"


MANAGE: Final = Need("acl", WRITE)
"""The permission of a management token. Tables and built-in methods need it by default."""

UNDECLARED: Final = Need("acl", WRITE, is_default=True)
"""The need of an application's method that declares none."""

ANY_WRITE: Final = Need("*", WRITE)
"""Write access to anything at all.

A command needs it when there is nothing to protect, such as the removal of a row that does not
exist. With an empty list of needs, a caller without any right could fill the log.
"""

NeedsOf: TypeAlias = Callable[..., Need | Iterable[Need]]
"""Returns the needs of a call. It gets `self`, and those of the call's arguments that it names."""


def needs(*wanted: Need | NeedsOf) -> Callable[[F], F]:
    """Declare the permissions that the caller of a method must have, if access control is on.

        @needs(lambda self, worker: Need("gpus", WRITE, worker.name))
        @quorum.command
        def offer(self, worker: Worker) -> None: ...

    They are checked before a command is logged. Without arguments, any token is enough. A method
    that overrides another one does not inherit its declaration.
    """
    fixed = [one for one in wanted if isinstance(one, Need)]
    functions = [
        (one, list(inspect.signature(one).parameters)[1:])
        for one in wanted
        if not isinstance(one, Need)
    ]

    def of_call(owner: object, arguments: Mapping[str, Any]) -> list[Need]:
        found = list(fixed)
        for function, names in functions:
            result = function(owner, **{name: arguments[name] for name in names})
            found += [result] if isinstance(result, Need) else result
        return found

    def declare(method: F) -> F:
        named = {name for _, names in functions for name in names}
        if unknown := sorted(named - inspect.signature(method).parameters.keys()):
            raise TypeError(
                f"the needs of {method.__qualname__} name {unknown[0]!r}, which is none of its "
                f"parameters"
            )
        method.__dict__["needs"] = of_call
        return method

    return declare


def needs_of(method: Callable[..., Any], owner: object, arguments: Mapping[str, Any]) -> list[Need]:
    """Return the permissions for a call of one of the owner's methods, with all its arguments."""
    if (of_call := getattr(method, "needs", None)) is not None:
        wanted: list[Need] = of_call(owner, arguments)
        return wanted
    return [MANAGE if _is_built_in(method, owner) else UNDECLARED]


def _is_built_in(method: Callable[..., Any], owner: object) -> bool:
    """Return whether one of our own parts defines or inherits a method, and not the application."""
    ours = (kind for kind in type(owner).__mro__ if kind.__module__.startswith("catalog."))
    is_ours = any(getattr(kind, method.__name__, None) is method for kind in ours)
    return is_ours or getattr(owner, "is_built_in", False)


class Caller:
    """The holder of a token, during one call. This base class may do everything."""

    accessor = ""
    """The accessor ID of the caller's token."""

    def __init__(self, token: str = "", agent: str = "") -> None:
        self.token = token
        """The secret that the caller has shown. Only an agent knows it; a server sees its hash."""
        self.agent = agent
        """The name of the agent that is called."""

    @property
    def filtered(self) -> bool:
        """True if something was hidden from the caller, and the caller may know that."""
        return False

    def disclose(self) -> None:
        """Let even an anonymous caller know if the result is `filtered`."""

    def may(self, need: Need) -> bool:  # noqa: ARG002
        """Return whether the caller has a permission."""
        return True

    def require(self, *wanted: Need) -> None:
        """Raise `PermissionDenied` unless the caller has all these permissions."""

    def may_read(self, resource: str, name: str = "") -> bool:  # noqa: ARG002
        """Return whether a result may contain a name. If not, it counts as `filtered`."""
        return True

    def reads_all(self, *resources: str) -> bool:  # noqa: ARG002
        """Return true if no name of these resources is hidden, so that no list needs a filter."""
        return True

    def visible(self, value: T) -> T | None:
        """Return a value without the parts that the caller may not read; `None` if it is hidden.

        A row has its rule in a method `visible_to(caller)`. Sequences, sets, mappings, dict views
        and iterators lose their hidden rows, at any depth; a table becomes a dict. A named tuple or
        a pair such as `(key, row)` is hidden together with its row. Any other object is returned
        unchanged, even if its attributes contain rows.

        Raises:
            TypeError: an iterable of an unknown class contains a hidden row.

        """
        return value


HIDDEN: Final = "<hidden>"
"""Stands for a secret that the reader may not see; no token can have it as its secret."""
UNRESTRICTED: Final = Caller()
"""The caller of all methods if there is no access control, and of a server's own work."""
