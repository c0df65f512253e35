"""The schema that a cluster has recorded for its replicated object, and how a release keeps to it.

Annotations do not say which fields are new. So the first command at each version carries the schema
of its server's release, and every replica records it as a part of the state. Until the next
upgrade, all releases write commands, results and snapshots in that schema. A newer release leaves
out the fields that it has added, and refuses values that the older one could not read.

An older release may also meet the schema of a newer one, if the newer one wrote the first command.
It then ignores the fields that it does not know, as long as they have their defaults.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from functools import cached_property
from typing import Any, Final, TypeAlias

import cbor2

from quorum.objects.schema import Schema
from quorum.objects.translation import Translator, Untranslatable

Schemas: TypeAlias = Mapping[str, Schema]
"""The schemas of a class: of its `STATE`, of each command's arguments, and of each `result_key`."""

STATE: Final = ""
"""The key of the state's schema. That of a command's arguments is the command's name."""


def result_key(command: str) -> str:
    """Return the key of the schema of a command's result."""
    return f"{command}()"


def encode_schemas(schemas: Schemas) -> bytes:
    """Encode the schemas of a class, for the log and for snapshots."""
    return cbor2.dumps({key: schema.to_plain() for key, schema in schemas.items()})


class SchemaInForce:
    """Translates between the schemas of this release and those that the cluster has recorded."""

    def __init__(self, data: bytes, own: Schemas) -> None:
        self.data = data
        """The recorded schemas, as `encode_schemas` has returned them."""
        self.is_own = data == encode_schemas(own)
        """True if this release has the same schemas, so that nothing needs a translation."""
        recorded = {key: Schema.from_plain(plain) for key, plain in cbor2.loads(data).items()}
        self._recorded = recorded
        shared = recorded.keys() & own.keys()
        self._writers = {key: Translator(own[key], recorded[key]) for key in shared}
        self._readers = {key: Translator(recorded[key], own[key]) for key in shared}

    def __contains__(self, key: str) -> bool:
        return key in self._writers

    @cached_property
    def has_unknown_fields(self) -> bool:
        """True if the recorded state has fields that this release lacks, and so cannot write."""
        return any(each.kind.endswith("field") for each in self._readers[STATE].differences())

    def write(self, key: str, plain: Any) -> Any:
        """Translate a value of this release for the cluster, or raise `Untranslatable`."""
        return plain if self.is_own or key not in self else self._writers[key].translate(plain)

    def project(self, key: str, plain: Any) -> Any:
        """Like `write`, but leave out new fields with any value, and keep what does not fit."""
        with suppress(Untranslatable):
            return self.write(key, plain)
        with suppress(Untranslatable):
            return Translator(None, self._recorded[key]).translate(plain)
        return plain

    def read(self, key: str, plain: Any) -> Any:
        """Translate a value of the cluster for this release, or raise `Untranslatable`."""
        return plain if self.is_own or key not in self else self._readers[key].translate(plain)
