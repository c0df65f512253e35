"""The schemas that a cluster has recorded, and how a release keeps to them.

This is the one rule for releases, of replicated objects and of the features of `catalog`.

Annotations do not say which fields are new. So the log records the schemas of a release: at first
those of the oldest founder, and then those of each release that all servers run (see
`quorum.calls.releases`). Meanwhile all releases write commands, results and snapshots in the
recorded schemas. A newer release leaves out the fields that it has added, and refuses values that
the older one could not read. A release that would read stored values differently does not run.
Neither does one that lacks anything recorded, be it older or newer: the others may use that at any
time, and all servers with this release would then stop at once.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import cached_property
from hashlib import sha256
from typing import Any, Final, TypeAlias

import cbor2

from quorum.errors import MachineTooOld
from quorum.objects.schema import Schema
from quorum.objects.translation import Translator, Untranslatable

Schemas: TypeAlias = Mapping[str, Schema]
"""The schemas of a class: of its `STATE`, of each command's arguments, and of each `result_key`."""

STATE: Final = ""
"""The key of the state's schema. That of a command's arguments is the command's name."""

UNTIL_ALL: Final = (
    "it works once all servers run this release, so upgrade or remove the others. If all do, the "
    "leader's log says whether a migration has failed"
)
"""The advice for a call that uses something new."""

_LOST: Final = {
    "field": "is missing",
    "required field": "is missing",
    "member": "has lost one of its possible values",
    "value": "has another value for a member of its enum",
    "type": "has another type",
}
"""The problem with each kind of `Difference` that only the recorded release has."""


def result_key(command: str) -> str:
    """Return the key of the schema of a command's result."""
    return f"{command}()"


def stored_key(name: str) -> str:
    """Return the key of the schema of one part of a state, such as a table."""
    return f".{name}"


def _is_stored(key: str) -> bool:
    return key == STATE or key.startswith(stored_key(""))


def release_of(schemas: Schemas, versions: object = None) -> int:
    """Return the number by which servers report their release; see `StateMachine.release`.

    It is the size of the schemas (24 bits) and a digest (40 bits). So each addition raises it.
    """
    shapes = cbor2.dumps({key: schemas[key].shape for key in sorted(schemas)})
    digest = sha256(shapes + cbor2.dumps(versions)).digest()
    return min(len(shapes), 2**24 - 1) << 40 | int.from_bytes(digest[:5])


def encode_schemas(schemas: Schemas) -> bytes:
    """Encode the schemas of a class, for the log and for snapshots."""
    return cbor2.dumps({key: schema.to_plain() for key, schema in schemas.items()})


def _refusal(key: str, place: str, problem: str, *, is_backup: bool) -> MachineTooOld:
    where = f"`{key.removeprefix('.')}`" if key else "the state"
    what = f"`{place.lstrip('[].')}` in {where}" if place else where
    if is_backup:
        return MachineTooOld(f"in this release {what} {problem}")
    return MachineTooOld(
        f"in this release {what} {problem}. This server stops, and its data is intact: start it "
        f"with the release that the cluster has activated, or with one that only adds to that"
    )


class ActiveSchema:
    """Translates between the schemas of this release and those that the cluster has recorded."""

    def __init__(self, data: bytes, own: Schemas) -> None:
        self.data = data
        """The recorded schemas, as `encode_schemas` has returned them."""
        self.is_own = data == encode_schemas(own)
        """True if this release has the same schemas, so that nothing needs a translation."""
        recorded = {key: Schema.from_plain(plain) for key, plain in cbor2.loads(data).items()}
        self.recorded, self._own = recorded, own
        shared = recorded.keys() & own.keys()
        self._writers = {key: Translator(own[key], recorded[key]) for key in shared}
        self._readers = {key: Translator(recorded[key], own[key]) for key in shared}

    def __contains__(self, key: str) -> bool:
        return key in self._writers

    @cached_property
    def release(self) -> int:
        """The `release_of` the recorded schemas."""
        return release_of(self.recorded)

    def check(self, previous: ActiveSchema | None = None, *, is_backup: bool = False) -> None:
        """Raise `MachineTooOld` unless this release has all of the recorded one, unchanged.

        `previous` was active before. The fields that it lacks were filled with our defaults.
        Of a backup, only the parts of the state that both have count: its commands never run.
        """
        for key in () if self.is_own else sorted(self.recorded):
            is_shared_state = _is_stored(key) and key in self
            if key.endswith(result_key("")) or (is_backup and not is_shared_state):
                continue
            for place, problem in self._unsafe_changes(key, previous, replays=not is_backup):
                raise _refusal(key, place, problem, is_backup=is_backup)

    def _unsafe_changes(
        self, key: str, previous: ActiveSchema | None, *, replays: bool
    ) -> Iterator[tuple[str, str]]:
        if key not in self:
            yield "", "is missing"
            return
        filled = previous._places(key, "field") if previous and key in previous else set()  # noqa: SLF001
        lost, gained = self._readers[key].differences(), self._writers[key].differences()
        yield from ((one.place, _LOST[one.kind]) for one in lost if one.kind in _LOST)
        # A default that is an object may only have gained fields, in either direction.
        changed = {one.place for one in lost if one.kind == "default"}
        for place, kind, fields in gained:
            if kind == "required field":
                yield place, "is new, and lacks a default that is the same each time"
            elif fields and fields[0].default and fields[1].default and place in changed:
                is_constant = replays and _is_stored(key) and not fields[0].from_factory
                if is_constant or place in filled:
                    recorded = f"{cbor2.loads(fields[1].default)!r:.60}"
                    yield place, f"has another default than {recorded}, which would change data"

    def _places(self, key: str, kind: str) -> set[str]:
        return {each.place for each in self._writers[key].differences() if each.kind == kind}

    def changes(self, key: str) -> bool:
        """Return whether this release has another schema for these values than the recorded one."""
        return key in self and self.recorded[key].encoded != self._own[key].encoded

    def write(self, key: str, plain: Any) -> Any:
        """Translate a value of this release for the cluster, or raise `Untranslatable`."""
        return plain if self.is_own or key not in self else self._writers[key].translate(plain)

    def project(self, key: str, plain: Any) -> Any:
        """Like `write`, but leave out new fields with any value, and keep what does not fit."""
        with suppress(Untranslatable):
            return self.write(key, plain)
        with suppress(Untranslatable):
            return Translator(None, self.recorded[key]).translate(plain)
        return plain

    def read(self, key: str, plain: Any) -> Any:
        """Translate a value of the cluster for this release, or raise `Untranslatable`."""
        return plain if self.is_own or key not in self else self._readers[key].translate(plain)
