"""The schemas that a cluster has recorded, and the translation between them and our own.

Annotations do not say which fields are new, so the log records the schemas of one release, the
*active* one: initially the oldest release among the initial members, and later each release that
all servers run (see `quorum._replica.releases`). During a rolling upgrade, all servers write
commands, results and snapshots in the recorded schemas. A newer release omits the fields that it
has added, and rejects calls that the active release could not read.

A release may also lack commands, fields or members that are recorded, because it has removed them
or is an older one. The other servers then reject such calls (see `quorum._objects.other_releases`).
A server stops only at a snapshot with a value that it would lose (see
`quorum._values.translation`), and names that value.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from functools import cached_property, lru_cache
from hashlib import sha256
from typing import Any, Final, TypeAlias

import cbor2

from quorum._values.column_format import Column
from quorum._values.schema import Schema
from quorum._values.translation import Purpose, Translator, Untranslatable
from quorum.errors import MachineTooOld

Schemas: TypeAlias = Mapping[str, Schema]
"""The schemas of a class: of its `STATE`, of each command's arguments, and of each `result_key`."""

STATE: Final = ""
"""The key of the state's schema. The key of a command's arguments is the command's name."""

PARSED_MAX: Final = 8
"""How many encoded schemas are cached in parsed form, because snapshots and calls repeat them."""

UPGRADE_ADVICE: Final = (
    "it works once all servers run this release, so upgrade or remove the others. If all do, the "
    "leader's log says whether a migration has failed"
)
"""The advice for a call that uses something new."""


def result_key(command: str) -> str:
    """Return the key of the schema of a command's result."""
    return f"{command}()"


def release_of(schemas: Schemas, versions: object = None) -> int:
    """Return the number by which servers report their release; see `StateMachine.release`.

    The high 24 bits are the size of the schemas, and the low 40 bits a digest. So a release that
    adds something has a higher number, by which the oldest release can be found.
    """
    shapes = cbor2.dumps({key: schemas[key].shape for key in sorted(schemas)})
    digest = sha256(shapes + cbor2.dumps(versions)).digest()
    return min(len(shapes), 2**24 - 1) << 40 | int.from_bytes(digest[:5])


def encode_schemas(schemas: Schemas) -> bytes:
    """Encode the schemas of a class, for the log and for snapshots."""
    return cbor2.dumps(dict(schemas), default=lambda encoder, schema: encoder.write(schema.encoded))


@lru_cache(PARSED_MAX)
def _decode_schemas(data: bytes) -> Schemas:
    return {key: Schema.from_plain(plain) for key, plain in cbor2.loads(data).items()}


def describe_unreadable_data(error: Untranslatable, location: str) -> str:
    """Return why this release cannot read some stored data, and what the user can do."""
    if error.is_absent:
        return f"{location} has {error}: give that field a default that is the same each time"
    if not isinstance(error.value, int | float | None):  # it may be a password, and is logged
        error = error.without_values()
    remedy = (
        "give it its former type again. To convert the stored values, add a field with the new "
        'type, and fill that as the guide "Changing your class" shows'
    )
    if name := error.field:
        remedy = (
            f"put the field back, or decorate its class with `@former_fields({name}='new_name')` "
            f"to rename it, or with `@former_fields({name}=None)` to drop its values"
        )
    return f"{location} has {error}, which this release would lose: {remedy}"


def unreadable_data_error(reason: str) -> MachineTooOld:
    """Return the error with which a server stops, because its release cannot read something."""
    return MachineTooOld(f"this server stops with its data intact, because {reason}")


class ActiveSchema:
    """Translates between the schemas of this release and those that the cluster has recorded."""

    def __init__(self, data: bytes, own: Schemas) -> None:
        self.data = data
        """The recorded schemas, as `encode_schemas` has returned them."""
        self.is_own: bool = data == encode_schemas(own)
        """True if this release has the same schemas, so that nothing needs a translation."""
        recorded = _decode_schemas(data)
        self.recorded: Schemas = recorded
        self._own_schemas = own
        shared = recorded.keys() & own.keys()
        self._writers = {key: Translator(own[key], recorded[key], Purpose.WRITE) for key in shared}
        self._readers = {key: Translator(recorded[key], own[key], Purpose.READ) for key in shared}

    def __contains__(self, key: str) -> bool:
        return key in self._writers

    @cached_property
    def release(self) -> int:
        """The `release_of` the recorded schemas."""
        return release_of(self.recorded)

    @cached_property
    def is_current(self) -> bool:
        """True if these are our own schemas, apart from defaults that come from a factory."""
        if self.is_own or self.release != release_of(self._own_schemas):
            return self.is_own
        found = (diff for writer in self._writers.values() for diff in writer.differences())
        return not any(diff.fields and not diff.fields[0].from_factory for diff in found)

    @cached_property
    def drops_values(self) -> bool:
        """True if this release drops a stored field, so that its state differs on purpose."""
        found = self._readers[STATE].differences() if STATE in self else ()
        return any(diff.kind == "dropped" for diff in found)

    @cached_property
    def new_fields(self) -> frozenset[str]:
        """The fields that this release has, and the recorded one lacks; see `Call.new_fields`."""
        found = self._writers[STATE].differences() if self.changes(STATE) else ()
        paths = (diff.path.removeprefix(".") for diff in found if diff.kind == "field")
        return frozenset(path for path in paths if all(map(str.isidentifier, path.split("."))))

    @cached_property
    def former_dicts(self) -> list[tuple[str, ...]]:
        """The paths of the fields with tables in this release, and dicts in the recorded one."""
        found = self._writers[STATE].differences() if self.changes(STATE) else ()
        paths = (diff.path.partition("[")[0] for diff in found if diff.kind == "table")
        return [tuple(path.split(".")[1:]) for path in paths]

    def check_follows(self, previous: ActiveSchema | None) -> None:
        """Raise `MachineTooOld` if these schemas disagree with ours on a new field's default.

        While `previous` was active, stored values lacked the field, so this server filled in its
        own default. If the cluster now records another default, our state differs from the others'.
        """
        for key in sorted(self._writers) if previous and not self.is_own else ():
            if key.endswith(result_key("")) or previous is None or key not in previous:
                continue
            added = previous._writers[key].differences()  # noqa: SLF001 - of the same class
            filled = {diff.path for diff in added if diff.kind == "field"}
            # A default that is an object may only have gained fields, in either direction.
            filled &= {diff.path for diff in self._readers[key].differences() if diff.fields}
            for path, _, fields in self._writers[key].differences():
                if fields and path in filled and (default := fields[1].default):
                    raise unreadable_data_error(
                        f"the log gives the older values of `{(key + path).strip('.')}` the "
                        f"default {cbor2.loads(default)!r:.60}, and this release has another one: "
                        f"run the old release once"
                    )

    def initial_state(self, plain: dict[str, Any]) -> Any:
        """Return a new object's fields, with the recorded release's defaults in place of ours."""
        ours, theirs = (
            it[STATE].nodes[it[STATE].root[0]] for it in (self._own_schemas, self.recorded)
        )
        defaults = {
            name: cbor2.loads(field.default)
            for name, field in theirs.fields.items()
            if field.default and name in plain
            if cbor2.dumps(plain[name]) == ours.fields[name].default
        }
        return self.read(STATE, self.write(STATE, plain) | defaults)

    def changes(self, key: str) -> bool:
        """Return whether this release's schema for these values differs from the recorded one."""
        return key in self and self.recorded[key].encoded != self._own_schemas[key].encoded

    def write(self, key: str, plain: Any) -> Any:
        """Translate a value of this release for the cluster, or raise `Untranslatable`."""
        return plain if self.is_own or key not in self else self._writers[key].translate(plain)

    @cached_property
    def is_column_compatible(self) -> bool:
        """True if this release at most adds fields to the state, so that it needs no rows."""
        if not self.changes(STATE):
            return True
        changes = {diff.kind for diff in self._writers[STATE].differences()}
        lacking = {diff.kind for diff in self._readers[STATE].differences()}
        return changes <= {"field", "default"} and lacking <= {"default"}

    def write_column(self, column: Column) -> Column:
        """Like `write`, for the column of the state. It needs `is_column_compatible`."""
        return self._writers[STATE].translate_column(column) if self.changes(STATE) else column

    def write_result(self, command: str, plain: Any) -> Any:
        """Translate a result if possible, so that the sessions of all releases keep the same bytes.

        The result stays as it is if the recorded schema declares `former_fields`. A caller with
        this release does not know that renaming, and could not undo it.
        """
        key = result_key(command)
        if self.changes(key) and not any(node.former for node in self.recorded[key].nodes):
            with suppress(Untranslatable):
                return self.write(key, plain)
        return plain

    @cached_property
    def self_described(self) -> set[str]:
        """The commands whose calls are logged in this release's schema, together with that schema.

        For these commands, the recorded schema has fields that this release lacks or has renamed. A
        call in the recorded schema would be unreadable if this release became active while the call
        is on its way to the log.
        """
        return {
            key
            for key, writer in self._writers.items()
            if any(diff.kind in ("renamed", "absent") for diff in writer.differences())
        }

    def read(self, key: str, plain: Any) -> Any:
        """Translate a value of the cluster for this release, or raise `Untranslatable`."""
        return plain if self.is_own or key not in self else self._readers[key].translate(plain)
