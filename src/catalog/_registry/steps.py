"""Transaction steps. A write step's fields are the arguments of the corresponding command.

A step returns what it has read or written. Only `ReadKey` and `ReadTree` return the values of keys.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, ClassVar, TypeAlias

import attrs
from attrs import field, frozen
from attrs.validators import instance_of

from catalog._cluster.callers import ANY_WRITE, READ, Need, needs_of
from catalog._cluster.validation import evolve_unchecked
from catalog._registry.calls import check_cas, registry
from catalog._registry.keys.part import UNKNOWN_KEY, require_holder
from catalog._registry.keys.values import KeyValue, check_deletion, check_key, check_write
from catalog._registry.services.part import need_to_change, require_raft
from catalog._registry.services.values import (
    CheckState,
    Instance,
    Node,
    NodeCheck,
    NodeView,
    Service,
)
from catalog._registry.sessions.values import SessionRecord
from catalog.errors import Refusal, Refused
from catalog.limits import check_index, check_name, check_optional_name

Value: TypeAlias = KeyValue | NodeView | Instance | NodeCheck


@frozen
class _Step:
    reads_only: ClassVar[bool] = False
    CALLS: ClassVar[str]
    """The part and the method that get the step's fields."""

    def needs(self, _earlier: Sequence[_Step]) -> list[Need]:
        """Return the permissions for this step, in the state before the whole transaction.

        The argument lists the preceding steps. Only `RegisterCheck` depends on them.
        """
        method, part, arguments = self._call()
        # `Transactions.apply` requires `ANY_WRITE` itself if no step needs a specific write access.
        return [need for need in needs_of(method, part, arguments) if need != ANY_WRITE]

    def run(self) -> tuple[Value, ...]:
        """Carry out the step and return its values, or raise `Refused`."""
        method, part, arguments = self._call()
        method(part, **arguments)
        return self._written_values()

    def _written_values(self) -> tuple[Value, ...]:
        """Return the values that the step reports after it has run."""
        return ()

    def _call(self) -> tuple[Callable[..., Any], object, dict[str, Any]]:
        """Return the method that `CALLS` names, the part that has it, and its arguments."""
        part_name, method_name = self.CALLS.split(".")
        part = getattr(registry(), part_name)
        arguments = {field.name: getattr(self, field.name) for field in attrs.fields(type(self))}
        method = getattr(type(part), method_name)
        return method, part, arguments


@frozen
class _Read(_Step):
    reads_only: ClassVar[bool] = True

    def needs(self, _earlier: Sequence[_Step]) -> list[Need]:
        """Require no permissions, because the result is filtered for the caller."""
        return []

    def run(self) -> tuple[Value, ...]:
        """Return the result of the method."""
        method, part, arguments = self._call()
        return (method(part, **arguments),)


# Keys.


@frozen
class _KeyStep(_Step):
    key: str

    def __attrs_post_init__(self) -> None:
        check_key(self.key)

    def _entry(self) -> KeyValue | None:
        entry: KeyValue | None = registry().keys.entries.get(self.key)
        return entry

    def _written_values(self) -> tuple[Value, ...]:
        """Return the key's entry without its value, or nothing if the key does not exist."""
        entry = self._entry()
        if entry is None:
            return ()
        return (evolve_unchecked(entry, value=b""),)


@frozen
class PutKey(_KeyStep):
    """Write a key; see `Keys.put`."""

    CALLS: ClassVar[str] = "keys.put"
    value: bytes
    flags: int = field(default=0, kw_only=True)
    cas: int | None = field(default=None, kw_only=True)

    def __attrs_post_init__(self) -> None:
        check_write(self.key, self.value, self.flags, self.cas)


@frozen
class DeleteKey(_KeyStep):
    """Delete a key, or all keys that start with it; see `Keys.delete`."""

    CALLS: ClassVar[str] = "keys.delete"
    cas: int | None = field(default=None, kw_only=True)
    recurse: bool = field(default=False, kw_only=True)

    def __attrs_post_init__(self) -> None:
        check_deletion(self.key, self.cas, recurse=self.recurse)


@frozen
class _LockStep(_KeyStep):
    value: bytes
    session: str = field(validator=check_name)
    flags: int = field(default=0, kw_only=True)

    def __attrs_post_init__(self) -> None:
        check_write(self.key, self.value, self.flags)


@frozen
class Acquire(_LockStep):
    """Lock and write a key; see `Keys.acquire`."""

    CALLS: ClassVar[str] = "keys.acquire"


@frozen
class Release(_LockStep):
    """Write a key that the session holds, and release it; see `Keys.release`."""

    CALLS: ClassVar[str] = "keys.release"


@frozen
class _KeyRead(_KeyStep):
    reads_only: ClassVar[bool] = True

    def needs(self, _earlier: Sequence[_Step]) -> list[Need]:
        """Require read access to the key."""
        return [Need("key", READ, self.key)]


@frozen
class ReadKey(_KeyRead):
    """Read a key with its value."""

    required: bool = True
    """If false, a missing key does not abort the transaction."""

    def needs(self, _earlier: Sequence[_Step]) -> list[Need]:
        """Require read access to an optional key, which would otherwise look missing if hidden.

        A required key needs no permission, because the result is filtered for the caller.
        """
        return [] if self.required else [Need("key", READ, self.key)]

    def run(self) -> tuple[Value, ...]:
        """Return the key's entry. If it is missing, refuse if `required`, or return nothing."""
        entry = self._entry()
        if entry is not None:
            return (entry,)
        if self.required:
            raise Refused(f"key {self.key!r} does not exist", UNKNOWN_KEY)
        return ()


@frozen
class ReadTree(_Read):
    """Read all keys under a prefix, with their values."""

    prefix: str = ""

    def run(self) -> tuple[Value, ...]:
        """Return the entries of all keys under the prefix."""
        return tuple(registry().keys.entries.starting_with(self.prefix).values())


@frozen
class ExpectIndex(_KeyRead):
    """Abort the transaction unless the key was last modified at this index."""

    index: int

    def run(self) -> tuple[Value, ...]:
        """Return the key's entry without its value; raise `Refused` if its index differs."""
        check_cas(self.index, self._entry(), "key %r", self.key)
        return self._written_values()


@frozen
class ExpectHolder(_KeyRead):
    """Abort the transaction unless this session holds the key."""

    session: str = field(validator=check_name)

    def run(self) -> tuple[Value, ...]:
        """Return the key's entry without its value; raise `Refused` if its holder differs."""
        require_holder(self.key, self._entry(), self.session)
        return self._written_values()


@frozen
class ExpectAbsent(_KeyRead):
    """Abort the transaction if the key exists."""

    def run(self) -> tuple[Value, ...]:
        """Raise `Refused` if the key exists."""
        if self._entry() is not None:
            raise Refused(f"key {self.key!r} exists", Refusal.CONFLICT)
        return ()


# Sessions.


@frozen
class CreateSession(_Step):
    """Create a session; see `Sessions.create`."""

    CALLS: ClassVar[str] = "sessions.create"
    session: SessionRecord


@frozen
class DestroySession(_Step):
    """Destroy a session; see `Sessions.destroy`."""

    CALLS: ClassVar[str] = "sessions.destroy"
    session: str = field(validator=check_name)


# Nodes, services and checks.


@frozen
class _CatalogWrite(_Step):
    cas: int | None = field(default=None, kw_only=True, validator=check_index)


@frozen
class RegisterNode(_CatalogWrite):
    """Add a node, or replace its description; see `Services.register_node`."""

    CALLS: ClassVar[str] = "services.register_node"
    node: Node = field(validator=instance_of(Node))
    update: bool = field(default=True, kw_only=True)
    keep_identity: bool = field(default=False, kw_only=True)

    def _written_values(self) -> tuple[Value, ...]:
        return (registry().services.read_node(self.node.name),)


@frozen
class DeregisterNode(_CatalogWrite):
    """Remove a node with its services and checks; see `Services.deregister_node`."""

    CALLS: ClassVar[str] = "services.deregister_node"
    node: str = field(validator=check_name)


def _check_raft(_step: object, _attribute: object, service: Service) -> None:
    require_raft(service)


@frozen
class RegisterService(_CatalogWrite):
    """Add a service to a known node, or replace it; see `Services.register_service`."""

    CALLS: ClassVar[str] = "services.register_service"
    node: str = field(validator=check_name)
    service: Service = field(validator=[instance_of(Service), _check_raft])
    keep_checks: bool = field(default=False, kw_only=True)

    def _written_values(self) -> tuple[Value, ...]:
        return (registry().services.read_instance(self.node, self.service.id),)


@frozen
class DeregisterService(_CatalogWrite):
    """Remove a service with its checks; see `Services.deregister_service`."""

    CALLS: ClassVar[str] = "services.deregister_service"
    node: str = field(validator=check_name)
    service_id: str = field(validator=check_name)


@frozen
class RegisterCheck(_CatalogWrite):
    """Add or replace a check that no agent runs; see `Services.register_check`."""

    CALLS: ClassVar[str] = "services.register_check"
    node: str = field(validator=check_name)
    check: CheckState
    service_id: str = field(default="", validator=check_optional_name)

    def needs(self, earlier: Sequence[_Step]) -> list[Need]:
        """Return the permissions for this step.

        Permissions are computed before the transaction runs. If an earlier step creates the check's
        service, the service does not exist yet, so its name is taken from that step.
        """
        required = super().needs(earlier)
        # The command needs only the node's permission if neither the service nor the check exists.
        needs_only_node = [need.resource for need in required] == ["node"]
        if not needs_only_node:
            return required
        for step in reversed(earlier):
            if isinstance(step, RegisterService) and self._belongs_to(step):
                return [need_to_change(self.node, step.service.name)]
        return required

    def _belongs_to(self, step: RegisterService) -> bool:
        """Return whether this check is for the instance that `step` registers."""
        return step.node.lower() == self.node.lower() and step.service.id == self.service_id

    def _written_values(self) -> tuple[Value, ...]:
        return (registry().services.read_check(self.node, self.check.id),)


@frozen
class DeregisterCheck(_CatalogWrite):
    """Remove a check; see `Services.deregister_check`."""

    CALLS: ClassVar[str] = "services.deregister_check"
    node: str = field(validator=check_name)
    check_id: str = field(validator=check_name)


@frozen
class ReadNode(_Read):
    """Read a node, without its instances."""

    CALLS: ClassVar[str] = "services.read_node"
    node: str = field(validator=check_name)


@frozen
class ReadService(_Read):
    """Read an instance."""

    CALLS: ClassVar[str] = "services.read_instance"
    node: str = field(validator=check_name)
    service_id: str = field(validator=check_name)


@frozen
class ReadCheck(_Read):
    """Read a check."""

    CALLS: ClassVar[str] = "services.read_check"
    node: str = field(validator=check_name)
    check_id: str = field(validator=check_name)


Step: TypeAlias = (
    (PutKey | DeleteKey | Acquire | Release | ReadKey | ReadTree)
    | (ExpectIndex | ExpectHolder | ExpectAbsent | CreateSession | DestroySession)
    | (RegisterNode | DeregisterNode | RegisterService | DeregisterService)
    | (RegisterCheck | DeregisterCheck | ReadNode | ReadService | ReadCheck)
)
"""Any step of a transaction."""
