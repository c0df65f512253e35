"""Permissions as plain values: what a request needs, and what its caller may see.

The kernel and the features only declare these. The feature `catalog.features.acl` decides.

    @request(needs=need("key", READ, "key"))    # read access to the key that the field `key` names
    @request(needs=FILTERED)                    # the result has only what the caller may read
    @request(needs=OPEN)                        # anyone may send it
    @request()                                  # write access to the feature that declares it
"""

from __future__ import annotations

import enum
import json
from collections.abc import Callable, Iterable
from operator import attrgetter
from typing import Any, Final, TypeAlias, TypeVar

from attrs import frozen

from catalog.errors import PermissionDenied

T = TypeVar("T")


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
"""The access that a request needs to read something."""

WRITE: Final = Access.WRITE
"""The access that a request needs to change something."""


@frozen
class Need:
    """One permission, such as `Need("key", READ, "app/port")` or `Need("gpus", WRITE, "w1")`.

    A resource is one of Consul's, such as `node`, `key` or `operator`, or the name of a feature.
    Policies grant the second kind by `feature "gpus" { policy = "write" }`, or for one name by
    `feature "gpus/w1"`. Without a name, `agent` means the agent that executes the request, and
    `feature` means the feature that declares the request or command.
    """

    resource: str
    access: Access
    name: str = ""
    below: bool = False
    """True if the access must cover all names that begin with `name`."""
    instead: Need | None = None
    """Another permission that is enough as well."""

    def __str__(self) -> str:
        name = json.dumps(self.name, ensure_ascii=False)
        about = f" on the whole prefix {name}" if self.below else f" on {name}" if self.name else ""
        return f"'{self.resource}:{self.access.value}'{about}"


Needs: TypeAlias = Callable[[Any, Any], Iterable[Need]]
"""Returns the permissions for a request. It gets the request, and the `RunningServer` that executes
it, or the `RunningNode` if an agent does."""


def need(resource: str, access: Access, field: str = "", *, below: bool = False) -> Needs:
    """Return the need for one permission, about the name in a field of the request."""
    if not field:
        always = (Need(resource, access),)
        return lambda _request, _node: always
    name = attrgetter(field)
    return lambda request, _node: (Need(resource, access, name(request), below),)


OPEN: Final[Needs] = lambda _request, _node: ()
"""Anyone may send the request, even with an unknown token."""
FILTERED: Final[Needs] = lambda _request, _node: ()
"""The token must exist, and the result has only what it may read; see `Caller.visible`."""
WRITE_FEATURE: Final = need("feature", WRITE)
"""The default: a request that declares nothing is not open to everyone."""


class Caller:
    """The sender of a request, as `Request.caller`. This base class may do everything."""

    agent = ""
    """The name of the agent that executes the request."""
    accessor = ""
    """The accessor ID of the caller's token."""

    @property
    def fingerprint(self) -> int:
        """A number that changes with the caller's permissions, and is the same on all servers."""
        return 0

    @property
    def filtered(self) -> bool:
        """True if something was hidden from the caller, and the caller may know that."""
        return False

    def disclose(self) -> None:
        """Let even an anonymous caller know if the result is `filtered`."""

    def may(self, need: Need) -> bool:  # noqa: ARG002
        """Return whether the caller has a permission."""
        return True

    def may_read(self, resource: str, name: str = "") -> bool:  # noqa: ARG002
        """Return whether a result may contain a name. If not, it counts as `filtered`."""
        return True

    def may_see(self, need: Need) -> bool:  # noqa: ARG002
        """Return whether a result may contain a value that needs a permission, as `may_read`."""
        return True

    def reads_all(self, *resources: str) -> bool:  # noqa: ARG002
        """Return true if no name of these resources is hidden, so that no list needs a filter."""
        return True

    def denial(self, subject: object, needs: Iterable[Need]) -> PermissionDenied | None:  # noqa: ARG002
        """Decide about a part of the request, and write that to the audit log; `None`: allowed."""
        return None

    def visible(self, value: T) -> T | None:
        """Return a value without the parts that the caller may not read; `None` if it is hidden.

        A value has its rule in a method `visible_to(caller)`, whatever request returns it. Tuples,
        lists and dicts lose their hidden values. All other values stay as they are.
        """
        return value


HIDDEN: Final = "<hidden>"
"""Stands for a secret that the reader may not see; no token can have it as its secret."""
UNRESTRICTED: Final = Caller()
"""The caller of all requests if there is no access control, and of a server's own work."""
