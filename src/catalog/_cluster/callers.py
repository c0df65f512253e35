"""Permissions as plain values: what a method needs, and what its caller may see.

Methods of the replicated class and methods offered by an agent declare permissions the same way:

    @needs(lambda self, key: Need("key", READ, key))    # read access to the key in an argument
    @needs(Need("operator", WRITE))
    @needs()                                            # any token that exists

A method without a declaration needs a management token. `catalog._registry.access` enforces these
declarations.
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
        """Return whether this level grants the `wanted` level."""
        return self is not Access.DENY and _LEVELS[self] >= _LEVELS[wanted]


_LEVELS: Final = {access: level for level, access in enumerate(Access)}
READ: Final = Access.READ
"""The access level required to read a resource."""

WRITE: Final = Access.WRITE
"""The access level required to modify a resource."""


@frozen
class Need:
    """One permission, such as `Need("key", READ, "app/port")` or `Need("gpus", WRITE, "w1")`.

    A resource is one of Consul's, such as `node`, `key` or `operator`, or a name of your own.
    Policies grant custom resources with `feature "gpus" { policy = "write" }`, or a single name
    with `feature "gpus/w1"`. Without a name, `agent` means the agent that is called.
    """

    resource: str
    access: Access
    name: str = ""
    below: bool = False
    """True if the access must cover all names that begin with `name`."""
    instead: Need | None = None
    """An alternative permission that is also sufficient."""
    is_default: bool = field(default=False, kw_only=True)
    """True if the method has no `needs`. Report-only mode never enforces such a need."""

    def __str__(self) -> str:
        name = json.dumps(self.name, ensure_ascii=False)
        text = f"'{self.resource}:{self.access.value}'"
        if self.below:
            text += f" on the whole prefix {name}"
        elif self.name:
            text += f" on {name}"
        if self.is_default:
            text += " (the default for a method without @needs)"
        return text


MANAGE: Final = Need("acl", WRITE)
"""The permission of a management token. Tables and built-in methods need it by default."""

UNDECLARED: Final = Need("acl", WRITE, is_default=True)
"""The permission required by an application's method that has no `needs`."""

ANY_WRITE: Final = Need("*", WRITE)
"""Write access to at least one resource.

Require this when a command has nothing specific to protect, such as when it deletes a row that does
not exist. With an empty list of needs, a caller with no permissions could fill the log.
"""

NeedsOf: TypeAlias = Callable[..., Need | Iterable[Need]]
"""Returns a call's required permissions. It receives `self`, and the arguments that it names."""


def needs(*wanted: Need | NeedsOf) -> Callable[[F], F]:
    """Declare the permissions required to call a method when access control is enabled.

        @needs(lambda self, worker: Need("gpus", WRITE, worker.name))
        @quorum.command
        def offer(self, worker: Worker) -> None: ...

    Permissions are checked before a command is logged. With no arguments, any valid token is
    accepted. An overriding method does not inherit the declaration.

    Args:
        wanted: permissions, or functions that compute them for a call. A function receives `self`,
            and those of the method's arguments that it names as its own parameters.

    Raises:
        TypeError: a function names a parameter that the method does not have.

    """
    fixed = [need for need in wanted if isinstance(need, Need)]
    functions = [(need, _argument_names(need)) for need in wanted if not isinstance(need, Need)]

    def needs_of_call(owner: object, arguments: Mapping[str, Any]) -> list[Need]:
        required = list(fixed)
        for function, names in functions:
            named_arguments = {name: arguments[name] for name in names}
            result = function(owner, **named_arguments)
            if isinstance(result, Need):
                required.append(result)
            else:
                required.extend(result)
        return required

    def declare(method: F) -> F:
        used_names = {name for _, names in functions for name in names}
        parameters = inspect.signature(method).parameters
        unknown = sorted(used_names - parameters.keys())
        if unknown:
            raise TypeError(
                f"the needs of {method.__qualname__} name {unknown[0]!r}, which is not one of "
                f"its parameters"
            )
        method.__dict__["needs"] = needs_of_call
        return method

    return declare


def _argument_names(function: NeedsOf) -> list[str]:
    """Return the names of a function's parameters after `self`."""
    return list(inspect.signature(function).parameters)[1:]


def needs_of(method: Callable[..., Any], owner: object, arguments: Mapping[str, Any]) -> list[Need]:
    """Return the permissions that are required to call `owner`'s method with these arguments."""
    needs_of_call = getattr(method, "needs", None)
    if needs_of_call is None:
        default = MANAGE if _is_built_in(method, owner) else UNDECLARED
        return [default]
    wanted: list[Need] = needs_of_call(owner, arguments)
    return wanted


def _is_built_in(method: Callable[..., Any], owner: object) -> bool:
    """Return whether a method is built in, rather than written by the application.

    A method is built in if a class of `catalog` defines it, or if its owner sets `is_built_in`.
    """
    our_classes = (cls for cls in type(owner).__mro__ if cls.__module__.startswith("catalog."))
    is_ours = any(getattr(cls, method.__name__, None) is method for cls in our_classes)
    return is_ours or getattr(owner, "is_built_in", False)


class Caller:
    """The token holder making a call. This base class has every permission."""

    accessor = ""
    """The accessor ID of the caller's token."""

    def __init__(self, token: str = "", agent: str = "") -> None:
        self.token = token
        """The secret that the caller presented. Only an agent knows it; a server sees its hash."""
        self.agent = agent
        """The name of the agent that is called."""

    @property
    def filtered(self) -> bool:
        """True if results were hidden from the caller, and the caller is allowed to know it."""
        return False

    def disclose(self) -> None:
        """Allow `filtered` to be true even for an anonymous caller, who is normally not told."""

    def may(self, need: Need) -> bool:  # noqa: ARG002
        """Return whether the caller has a permission."""
        return True

    def require(self, *wanted: Need) -> None:
        """Raise `Denied` unless the caller has all these permissions."""

    def may_read(self, resource: str, name: str = "") -> bool:  # noqa: ARG002
        """Return whether the caller may read a name. If not, mark the result as `filtered`."""
        return True

    def reads_all(self, *resources: str) -> bool:  # noqa: ARG002
        """Return whether the caller may read every name in these resources, without filtering."""
        return True

    def visible(self, value: T) -> T | None:
        """Return `value` with unreadable parts removed, or `None` if all of it is hidden.

        A row defines its visibility in a `visible_to(caller)` method. Hidden rows are removed from
        sequences, sets, mappings, dict views and iterators, at any depth; a table becomes a dict. A
        named tuple or a pair such as `(key, row)` is hidden together with its row. Any other object
        is returned unchanged, even if its attributes contain rows.

        Raises:
            TypeError: an iterable of an unknown class contains a hidden row.

        """
        return value


HIDDEN: Final = "<hidden>"
"""The placeholder for a redacted secret. No token can use it as its secret."""
UNRESTRICTED: Final = Caller()
"""The caller of all methods if there is no access control, and of a server's own work."""
