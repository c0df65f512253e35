"""The commands that change the catalog; `catalog.values.results` has their results.

Each command is one log entry (see `catalog.rpc.codec`). A command that cannot be carried out gets
a refusal as its result and not an exception: all replicas must return the same, and none may stop.

Many commands have a field `cas` (compare and set): the index that the value must have, 0 if it must
not exist, or `None` to skip the comparison.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, TypeAlias

from attrs import Attribute, field, fields, frozen
from attrs.validators import instance_of

from catalog.config.autopilot import AutopilotConfig
from catalog.features.coordinates.values import Coordinate
from catalog.features.queries.values import PreparedQuery
from catalog.features.services.checks import Status
from catalog.features.services.values import RAFT, CheckState, Node, Service
from catalog.features.sessions.values import Session
from catalog.limits import (
    Validator,
    check_extensions,
    check_flags,
    check_index,
    check_key,
    check_name,
    check_optional_name,
    check_text,
    check_value,
    clip,
)
from catalog.unchecked import replaced

BATCH_COMMANDS_MAX = 128
"""The number of commands in a batch, or steps in a transaction; as in Consul."""
COORDINATES_MAX = 128
"""The number of coordinates in a command."""


@frozen
class RegisterNode:
    """Add a node, or replace its description; its services and health stay."""

    node: Node = field(validator=instance_of(Node))
    cas: int | None = field(default=None, kw_only=True, validator=check_index)
    """Compared with the modify index of the node itself."""
    update: bool = field(default=True, kw_only=True, validator=instance_of(bool))
    """False to leave a node that exists as it is."""


@frozen
class DeregisterNode:
    """Remove a node with all its services and checks; an unknown node is not an error."""

    node: str = field(validator=check_name)
    cas: int | None = field(default=None, kw_only=True, validator=check_index)


@frozen
class RegisterService:
    """Add a service to a known node, or replace the one with the same ID.

    Existing checks keep their status, also those that the new definition does not have. New ones
    start with the `status` of their definition.
    """

    node: str = field(validator=check_name)
    service: Service = field(validator=instance_of(Service))
    cas: int | None = field(default=None, kw_only=True, validator=check_index)
    keep_checks: bool = field(default=False, kw_only=True, validator=instance_of(bool))
    """Keep the checks that the service has, and ignore those of `service`: for callers that only
    know the description of a service, such as a failover script that changes its tags."""

    @service.validator
    def _check_replication(self, _attribute: object, value: Service) -> None:
        if value.replication != RAFT:
            raise ValueError("a service with gossip replication must be registered with its agent")


@frozen
class DeregisterService:
    """Remove a service with its checks; an unknown one is not an error."""

    node: str = field(validator=check_name)
    service_id: str = field(validator=check_name)
    cas: int | None = field(default=None, kw_only=True, validator=check_index)


def _clip_texts(state: CheckState) -> CheckState:
    if not isinstance(state, CheckState):
        return state  # the validator rejects it
    texts = {name: clip(getattr(state, name)) for name in ("output", "name", "notes")}
    return replaced(state, **texts)


def _check_state(self: object, attribute: Attribute[Any], value: Any) -> None:
    instance_of(CheckState)(self, attribute, value)
    for name, validator in STATE_VALIDATORS.items():
        validator(value, getattr(fields(CheckState), name), getattr(value, name))


STATE_VALIDATORS: dict[str, Validator] = {
    "id": check_name,
    "status": instance_of(Status),
    "output": check_text,
    "name": check_text,
    "notes": check_text,
    "kind": check_optional_name,
    "extensions": check_extensions,
}


@frozen
class RegisterCheck:
    """Add a check that no agent runs, or replace the one with the same ID."""

    node: str = field(validator=check_name)
    check: CheckState = field(converter=_clip_texts, validator=_check_state)
    service_id: str = field(default="", validator=check_optional_name)
    """Empty for a check of the node, which counts for all its services."""
    cas: int | None = field(default=None, kw_only=True, validator=check_index)


@frozen
class DeregisterCheck:
    """Remove a check; an unknown one is not an error.

    A check that is part of its service's definition returns when the service is registered again.
    """

    node: str = field(validator=check_name)
    check_id: str = field(validator=check_name)
    cas: int | None = field(default=None, kw_only=True, validator=check_index)


@frozen
class SetCheck:
    """Store the result of a known check."""

    node: str = field(validator=check_name)
    check_id: str = field(validator=check_name)
    status: Status = field(validator=instance_of(Status))
    output: str = field(default="", converter=clip, validator=check_text)


@frozen
class SetNodeHealth:
    """Store the health of a node as gossip reports it."""

    node: str = field(validator=check_name)
    status: Status = field(validator=instance_of(Status))
    output: str = field(default="", converter=clip, validator=check_text)


@frozen
class PutKey:
    """Write a key; its holder stays the same."""

    key: str = field(validator=check_key)
    value: bytes = field(validator=check_value)
    flags: int = field(default=0, kw_only=True, validator=check_flags)
    cas: int | None = field(default=None, kw_only=True, validator=check_index)
    """Compared with the key's modify index."""


@frozen
class Acquire:
    """Write a key and hold it, if no other session does."""

    key: str = field(validator=check_key)
    value: bytes = field(validator=check_value)
    session: str = field(validator=check_name)
    flags: int = field(default=0, kw_only=True, validator=check_flags)


@frozen
class Release:
    """Write a key that the session holds, and release it without a lock-delay."""

    key: str = field(validator=check_key)
    value: bytes = field(validator=check_value)
    session: str = field(validator=check_name)
    flags: int = field(default=0, kw_only=True, validator=check_flags)


def _check_prefix(self: DeleteKey, attribute: Attribute[Any], value: object) -> None:
    if value != "" or not self.recurse:
        check_key(self, attribute, value)


@frozen
class DeleteKey:
    """Delete a key, or all keys that start with it; unknown keys are not an error."""

    key: str = field(validator=_check_prefix)
    """With `recurse` this is a prefix, and the empty one matches all keys."""
    cas: int | None = field(default=None, kw_only=True, validator=check_index)
    recurse: bool = field(default=False, kw_only=True)

    def __attrs_post_init__(self) -> None:
        if self.recurse and self.cas is not None:
            raise ValueError("DeleteKey: cas compares one key, recurse deletes many; use one")


@frozen
class CreateSession:
    """Create a session. Its node and checks must exist, and no check may be critical."""

    session: Session = field(validator=instance_of(Session))


@frozen
class DestroySession:
    """End a session; an unknown one is not an error."""

    session: str = field(validator=check_name)


@frozen
class SetQuery:
    """Store a prepared query, or replace the one with the same ID."""

    query: PreparedQuery = field(validator=instance_of(PreparedQuery))


@frozen
class DeleteQuery:
    """Delete a prepared query; an unknown one is not an error."""

    query: str = field(validator=check_name)


def _tuple(value: Iterable[Any]) -> tuple[Any, ...]:
    return tuple(value)


def _check_parts(whole: str, parts: str, kind: Any, most: int = BATCH_COMMANDS_MAX) -> Validator:
    """Return a validator for the number and the type of a command's parts."""

    def check(_self: object, _attribute: object, value: tuple[object, ...]) -> None:
        if not 0 < len(value) <= most:
            raise ValueError(f"{whole} has 1 to {most} {parts}, not {len(value)}")
        for one in value:
            if not isinstance(one, kind):
                raise TypeError(f"{whole} cannot contain {one!r}, only {parts}")

    return check


@frozen
class SetCoordinates:
    """Store the network coordinates of nodes; unknown nodes are left out."""

    coordinates: tuple[Coordinate, ...] = field(
        converter=_tuple,
        validator=_check_parts("a command", "coordinates", Coordinate, COORDINATES_MAX),
    )


@frozen
class SetAutopilotConfig:
    """Replace the autopilot's configuration."""

    rules: AutopilotConfig = field(validator=instance_of(AutopilotConfig))
    cas: int | None = field(default=None, kw_only=True, validator=check_index)
    """Compared with the modify index of the configuration."""


KeyOperation: TypeAlias = PutKey | DeleteKey
"""The operations of `catalog.features.kv.table`."""

Operation: TypeAlias = (
    RegisterNode
    | DeregisterNode
    | RegisterService
    | DeregisterService
    | RegisterCheck
    | DeregisterCheck
    | SetCheck
    | SetNodeHealth
    | KeyOperation
    | Acquire
    | Release
    | CreateSession
    | DestroySession
    | SetQuery
    | DeleteQuery
    | SetCoordinates
    | SetAutopilotConfig
)


@frozen
class Batch:
    """Several independent commands in one entry; readers see the effect of none of them, or of all.

    A refused command neither undoes nor stops the others. Use a `Transaction` for commands that
    depend on each other.
    """

    commands: tuple[Operation, ...] = field(
        converter=_tuple,
        validator=_check_parts("a batch", "commands other than batches", Operation),
    )


# The following steps of transactions change nothing. A transaction is undone if an expectation
# fails, or if a step reads something that does not exist.


@frozen
class ReadKey:
    """Read a key with its value."""

    key: str = field(validator=check_key)
    required: bool = True
    """False if the transaction may go on without the key."""


@frozen
class ReadTree:
    """Read all keys under a prefix, with their values."""

    prefix: str = field(default="", validator=check_text)


@frozen
class ReadNode:
    """Read a node, without its instances."""

    node: str = field(validator=check_name)


@frozen
class ReadService:
    """Read an instance."""

    node: str = field(validator=check_name)
    service_id: str = field(validator=check_name)


@frozen
class ReadCheck:
    """Read a check."""

    node: str = field(validator=check_name)
    check_id: str = field(validator=check_name)


Reading: TypeAlias = ReadKey | ReadTree | ReadNode | ReadService | ReadCheck


@frozen
class ExpectIndex:
    """Expect that a key was last changed at this index."""

    key: str = field(validator=check_key)
    index: int


@frozen
class ExpectHolder:
    """Expect that this session holds a key."""

    key: str = field(validator=check_key)
    session: str = field(validator=check_name)


@frozen
class ExpectAbsent:
    """Expect that a key does not exist."""

    key: str = field(validator=check_key)


Expectation: TypeAlias = ExpectIndex | ExpectHolder | ExpectAbsent
Step: TypeAlias = Operation | Reading | Expectation


@frozen
class Transaction:
    """Steps that are carried out in order, or not at all; each sees the effects of earlier ones."""

    steps: tuple[Step, ...] = field(
        converter=_tuple, validator=_check_parts("a transaction", "steps", Step)
    )

    @property
    def reads_only(self) -> bool:
        """True if the transaction changes nothing, and so needs no log entry."""
        return not any(isinstance(step, Operation) for step in self.steps)


Command: TypeAlias = Operation | Batch | Transaction


def batches(operations: Iterable[Operation]) -> tuple[Command, ...]:
    """Return these operations, in order, in as few commands as the limit permits."""
    todo = tuple(operations)
    runs = [todo[at : at + BATCH_COMMANDS_MAX] for at in range(0, len(todo), BATCH_COMMANDS_MAX)]
    return tuple(run[0] if len(run) == 1 else Batch(run) for run in runs)
