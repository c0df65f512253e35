"""Snapshots of replicated objects. Each is read back and compared before it replaces the log."""

from __future__ import annotations

import io
from collections.abc import Iterator
from typing import Any, Final, get_args, get_type_hints

import cbor2

from quorum.errors import ConfigError, MachineTooOld
from quorum.machine.local_errors import raise_if_local
from quorum.objects.conversion import Form
from quorum.objects.object_graph import DEPTH_MAX, difference, field_names
from quorum.objects.pydantic_models import is_model, model_types, values_only
from quorum.objects.records import filled
from quorum.objects.schema import Schema
from quorum.objects.schema_in_force import STATE, SchemaInForce, Schemas, encode_schemas
from quorum.objects.shared_objects import name_of, share, shared_places
from quorum.objects.translation import Untranslatable

_SCHEMA_KEY: Final = ""
"""The key of the schema in force among the fields of a snapshot. No field has this name."""

_WRITER_KEY: Final = "?"
"""The key of the writer's own schema, which stands in while the cluster has recorded none."""


class ObjectSnapshots:
    """Writes and reads the snapshots of one class."""

    def __init__(self, state: object, annotation: Any, commands: Schemas) -> None:
        """Raise `ConfigError`, with the field's name, if a snapshot cannot hold this object."""
        self._name = type(state).__name__
        self._fields: dict[str, Form] = {}
        variables = getattr(type(state), "__parameters__", ())
        held = dict(zip(variables, get_args(annotation), strict=False))
        place = ""
        try:
            for name, hint in field_types(state).items():
                place = f"its field `{name}`: "
                self._fields[name] = Form(filled(hint, held))
            place = ""
            self._form = Form(annotation)
            self.schemas = {STATE: Schema.of_type(annotation), **commands}
            """The schemas of this release: that of the state, and those of the commands."""
            self.take(state, None)
        except Exception as error:  # noqa: BLE001 - reported as a ConfigError
            raise ConfigError(
                f"a {self._name} cannot be put into a snapshot, {place}{error!s:.400}"
            ) from None

    def encode(self, state: object, schema: SchemaInForce | None, *, strict: bool = False) -> bytes:
        """Return the object's fields by name and the schema in force, without verifying them.

        If the state does not fit that schema, `strict` raises `Untranslatable`. Otherwise it is
        written in full, which only this release can read.
        """
        plain = self._form.plain(state)
        if schema is None:
            return _dumps({**plain, _WRITER_KEY: encode_schemas({STATE: self.schemas[STATE]})})
        try:
            plain = schema.write(STATE, plain)
        except Untranslatable:
            if strict:
                raise
        return _dumps({**plain, _SCHEMA_KEY: schema.data})

    def encode_shared(self, state: object, schema: SchemaInForce | None) -> bytes:
        """Return only the fields that the schema in force has, whatever values the others have."""
        with values_only():
            plain = self._form.plain(state)
        return _dumps(plain if schema is None else schema.project(STATE, plain))

    def read(self, chunks: Iterator[bytes]) -> tuple[Any, SchemaInForce | None]:
        """Return the object in a snapshot and the schema in force, or raise `MachineTooOld`."""
        data = b"".join(chunks)
        try:
            return self._decode(data)
        except MachineTooOld:
            raise
        except Exception as error:
            raise_if_local(error)
            raise MachineTooOld(
                f"this release cannot read a snapshot of {self._name}, {error!r:.300}; nothing was "
                f"restored, this server stops: install the newer release. If there is none, give "
                f"fields their old names and types back, and new ones a default"
            ) from error

    def _decode(self, data: bytes) -> tuple[Any, SchemaInForce | None]:
        """Read the object's fields, and after them the places of its shared objects, if any."""
        with _Interruptible(data) as source:
            plain, schema = cbor2.load(source), None
            if _SCHEMA_KEY in plain:
                schema = SchemaInForce(plain.pop(_SCHEMA_KEY), self.schemas)
                schema.check()
                plain = schema.read(STATE, plain)
            elif _WRITER_KEY in plain:
                plain = SchemaInForce(plain.pop(_WRITER_KEY), self.schemas).read(STATE, plain)
            state = self._form.typed(plain)
            if source.tell() < len(data):
                share(state, cbor2.load(source))
        return state, schema

    def take(self, state: object, schema: SchemaInForce | None, *, strict: bool = False) -> bytes:
        """Return a snapshot that was read back and compared, or raise `ValueError`."""
        shared = shared_places(state)
        try:
            data = self.encode(state, schema, strict=strict) + (_dumps(shared) if shared else b"")
            copy, _ = self._decode(data)
        except Untranslatable as error:
            raise ValueError(
                f"the older release could not read {error}: before the upgrade, commands must not "
                f"change new fields (see `changed` of `quorum.command`)"
            ) from None
        except Exception as error:
            place = self._failing_field(state)
            raise ValueError(f"{place} cannot be serialized and read back: {error}") from error
        if found := difference(state, copy, DEPTH_MAX):
            raise ValueError(f"its field `{found[0][1:]:.80}` {found[1]}")
        if shared and (kept := shared_places(copy)) != shared:
            one, other, *_ = next(
                each for each in shared + kept if (each in kept) != (each in shared)
            )
            raise ValueError(
                f"`{name_of(state, one)}` and `{name_of(state, other)}` would not be restored as "
                f"one object: store it in one place, and its key in the other"
            )
        return data

    def _failing_field(self, state: object) -> str:
        for name, form in self._fields.items():
            try:
                form.arrives(getattr(state, name))
            except Exception:  # noqa: BLE001 - the caller reports the error
                return f"its field `{name}`"
        return "it"


class _Interruptible(io.BytesIO):
    """A buffer that is used through Python code, so that other threads run while `cbor2` works."""

    def read(self, size: int | None = -1, /) -> bytes:
        return super().read(size)

    def write(self, data: Any, /) -> int:
        return super().write(data)


def _dumps(plain: object) -> bytes:
    with _Interruptible() as sink:
        cbor2.dump(plain, sink)
        return sink.getvalue()


def field_types(state: Any) -> dict[str, Any]:
    """Return the annotated types of an object's fields."""
    hints = model_types(type(state)) if is_model(type(state)) else get_type_hints(type(state))
    return {name: hints.get(name, Any) for name in field_names(state.__class__) or ()}
