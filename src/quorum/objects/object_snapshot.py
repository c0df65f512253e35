"""Snapshots of replicated objects. Each is verified before it replaces the log.

A snapshot is a map in CBOR with a schema and the object's column (see `quorum.objects.columns`).
The places of shared objects follow it, if there are any.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final, get_args, get_type_hints

import cbor2

from quorum.errors import ConfigError, MachineTooOld
from quorum.machine.local_errors import raise_if_local
from quorum.objects.active_schema import (
    STATE,
    ActiveSchema,
    Schemas,
    encode_schemas,
    needed_by_data,
    stopped_by_data,
)
from quorum.objects.columns import Column, Columns, column_of, plain_of
from quorum.objects.conversion import Form
from quorum.objects.interruptible import Interruptible, dumps
from quorum.objects.mismatches import TolerantForm
from quorum.objects.object_graph import DEPTH_MAX, differ, difference, field_names
from quorum.objects.pydantic_models import is_model, model_types, values_only
from quorum.objects.records import filled
from quorum.objects.schema import Schema
from quorum.objects.shared_objects import Place, may_have_shared, name_of, share, shared_places
from quorum.objects.translation import Untranslatable

_CBOR_DEPTH_MAX: Final = 4 * DEPTH_MAX
"""The deepest CBOR in a snapshot: a column of the deepest value, inside further columns."""

_NUMBER: Final = b"\x1b"
"""Begins a CBOR integer before the map: the number of the last call, once calls are numbered.

It is not in the map, where 0.4 would overlook it and then give out lower fencing tokens.
"""

_STATE_KEY: Final = "state"

_TOLERANT_KEY: Final = "state with mismatches"
"""Replaces `_STATE_KEY` for the row of a `TolerantForm`, which 0.4 must refuse and not misread."""

_SCHEMA_KEY: Final = "schema"
"""The key of the active schema."""

_WRITER_KEY: Final = "writer"
"""The key of the writer's own schema, if the cluster has recorded none that fits the state."""


class ObjectSnapshots:
    """Writes and reads the snapshots of one class."""

    def __init__(self, state: object, annotation: Any, commands: Schemas) -> None:
        """Raise `ConfigError`, with the field's name, if a snapshot cannot hold this object."""
        self._name = type(state).__name__
        self._fields: dict[str, Any] = {}
        self._tolerant = TolerantForm(annotation)
        variables = getattr(type(state), "__parameters__", ())
        held = dict(zip(variables, get_args(annotation), strict=False))
        place = ""
        try:
            for name, hint in field_types(state).items():
                place = f"its field `{name}`: "
                self._fields[name] = filled(hint, held)
                Form(self._fields[name])
            place = ""
            self._form, self._columns = Form(annotation), Columns(annotation)
            self.schemas = {STATE: Schema.of_type(annotation), **commands}
            """The schemas of this release: that of the state, and those of the commands."""
            self.take(state, None)
        except Exception as error:  # noqa: BLE001 - reported as a ConfigError
            raise ConfigError(
                f"a {self._name} cannot be put into a snapshot, {place}{error!s:.400}"
            ) from None

    def fits(self, state: object, schema: ActiveSchema) -> bool:
        """Return whether the object can be written in this schema."""
        for form in (self._form, self._tolerant):
            try:
                schema.write(STATE, form.plain(state))
            except Exception as error:  # noqa: BLE001 - the hooks may raise anything
                raise_if_local(error)
            else:
                return True
        return False

    def with_recorded_defaults(self, state: object, schema: ActiveSchema) -> Any:
        """Return a new object with the defaults that the cluster has begun with."""
        plain = self._form.plain(state)
        # If that fails, keep our defaults. The comparison of states then reports the difference.
        with suppress(Untranslatable):
            initial = self._form.typed(schema.initial_state(plain))
            if self.encode_shared(initial, None) != self.encode_shared(state, None):
                return initial
        return state

    def encode_shared(self, state: object, schema: ActiveSchema | None) -> bytes:
        """Return only the fields that the active schema has, whatever values the others have."""

        def encode(form: Form | TolerantForm) -> bytes:
            with values_only():
                plain = form.plain(state)
            return dumps(plain if schema is None else schema.project(STATE, plain))

        try:
            return encode(self._form)
        except Exception as error:  # noqa: BLE001 - a value may not match its annotation
            raise_if_local(error)
            return encode(self._tolerant)

    def read(self, chunks: Iterator[bytes]) -> tuple[Any, ActiveSchema | None, int]:
        """Return a snapshot's object, active schema and last number, or raise `MachineTooOld`."""
        number, data = _split_number(b"".join(chunks))
        try:
            return *self._decode(data), number
        except Untranslatable as error:
            why = needed_by_data(error, f"the stored {self._name}")
            raise stopped_by_data(why) from None
        except Exception as error:
            raise_if_local(error)
            raise MachineTooOld(
                f"this release cannot read a snapshot of {self._name}, {error!r:.300}, so this "
                f"server stops: install the newer release. If there is none, give fields their old "
                f"names and types back, and new ones a default"
            ) from error

    def _encode(
        self,
        column: Column,
        schema: ActiveSchema | None,
        shared: list[list[Place]],
        *,
        fits_schema: bool = True,
        key: str = _STATE_KEY,
    ) -> bytes:
        head = {} if schema is None else {_SCHEMA_KEY: schema.data}
        if schema is None or not fits_schema:
            head[_WRITER_KEY] = encode_schemas({STATE: self.schemas[STATE]})
        return dumps({**head, key: column}) + (dumps(shared) if shared else b"")

    def _encode_row(
        self,
        state: object,
        schema: ActiveSchema | None,
        shared: list[list[Place]],
        *,
        strict: bool,
        tolerant: bool,
    ) -> bytes:
        """Encode the state in the active schema, or else, unless `strict`, in our own."""
        form, key = (self._tolerant, _TOLERANT_KEY) if tolerant else (self._form, _STATE_KEY)
        plain = form.plain(state)
        try:
            translated = plain if schema is None else schema.write(STATE, plain)
            return self._encode(column_of(translated), schema, shared, key=key)
        except Untranslatable as error:
            if strict and not error.is_absent:
                raise
        return self._encode(column_of(plain), schema, shared, fits_schema=False, key=key)

    def _decode(self, data: bytes) -> tuple[Any, ActiveSchema | None]:
        with Interruptible(data) as source:
            found, schema = cbor2.load(source, max_depth=_CBOR_DEPTH_MAX), None
            if _SCHEMA_KEY in found:
                written = schema = ActiveSchema(found[_SCHEMA_KEY], self.schemas)
            if _WRITER_KEY in found:
                written = ActiveSchema(found[_WRITER_KEY], {STATE: self.schemas[STATE]})
            if _TOLERANT_KEY in found:
                state = self._tolerant.typed(written.read(STATE, plain_of(found[_TOLERANT_KEY])))
            elif written.changes(STATE):
                state = self._form.typed(written.read(STATE, plain_of(found[_STATE_KEY])))
            else:
                state = self._columns.unpack(found[_STATE_KEY])
            if source.tell() < len(data):
                share(state, cbor2.load(source))
        return state, schema

    def take_as_it_is(self, state: object, schema: ActiveSchema | None, *, strict: bool) -> bytes:
        """Like `take`, but keep the values that do not match their annotations."""
        with suppress(ValueError):
            return self.take(state, schema, strict=strict)
        return self.take(state, schema, strict=strict, tolerant=True)

    def take(
        self,
        state: object,
        schema: ActiveSchema | None,
        *,
        strict: bool = False,
        tolerant: bool = False,
    ) -> bytes:
        """Return a snapshot that restores exactly this object, or raise `ValueError`."""
        shared = shared_places(state) if may_have_shared(state) else []
        if not tolerant and (schema is None or not schema.changes(STATE)):
            # If columns fail, try a single row below. That may work, or else its error names the
            # field.
            with suppress(Exception):
                data = self._encode(self._columns.pack(state), schema, shared)
                if shared:
                    _compare(state, self._decode(data)[0], shared)
                return data
        try:
            data = self._encode_row(state, schema, shared, strict=strict, tolerant=tolerant)
            copy, _ = self._decode(data)
        except Untranslatable as error:
            raise ValueError(
                f"the older release could not read {error}: before the upgrade, commands must not "
                f"change new fields (see `Moment.version`)"
            ) from None
        except Exception as error:
            place = self._failing_field(state, tolerant=tolerant)
            raise ValueError(f"{place} cannot be serialized and read back: {error}") from error
        _compare(state, copy, shared)
        return data

    def _failing_field(self, state: object, *, tolerant: bool) -> str:
        for name, kind in self._fields.items():
            form = self._tolerant.hooks_of(kind) if tolerant else Form(kind)
            try:
                form.typed(cbor2.loads(dumps(form.plain(getattr(state, name)))))
            except Exception:  # noqa: BLE001 - the caller reports the error
                return f"its field `{name}`"
        return "it"


def with_number(number: int, snapshot: bytes) -> bytes:
    """Add `Replicated.number` to a snapshot."""
    return _NUMBER + number.to_bytes(8) + snapshot if number else snapshot


def _split_number(data: bytes) -> tuple[int, bytes]:
    return (int.from_bytes(data[1:9]), data[9:]) if data.startswith(_NUMBER) else (0, data)


def plain_fields(snapshot: bytes) -> Any:
    """Return the fields in a snapshot as the types of CBOR, without knowing their class."""
    found = cbor2.loads(_split_number(snapshot)[1])
    return plain_of(found.get(_TOLERANT_KEY) or found[_STATE_KEY])


def _compare(state: object, copy: object, shared: list[list[Place]]) -> None:
    """Raise `ValueError` unless the copy has the same values, and the same shared objects."""
    if differ([state], [copy], DEPTH_MAX) and (found := difference(state, copy, DEPTH_MAX)):
        raise ValueError(f"its field `{found[0][1:]:.80}` {found[1]}")
    if shared and (kept := shared_places(copy)) != shared:
        one, other, *_ = next(each for each in shared + kept if (each in kept) != (each in shared))
        raise ValueError(
            f"`{name_of(state, one)}` and `{name_of(state, other)}` would not be restored as "
            f"one object: store it in one place, and its key in the other"
        )


def field_types(state: Any) -> dict[str, Any]:
    """Return the annotated types of an object's fields."""
    hints = model_types(type(state)) if is_model(type(state)) else get_type_hints(type(state))
    return {name: hints.get(name, Any) for name in field_names(state.__class__) or ()}
