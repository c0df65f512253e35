"""The entry that activates a release: the versions of its features, and its schemas.

The rules are those of `quorum`: see `quorum.objects.active_schema` for what a release may write,
and `quorum.calls.releases` for when it becomes active. Only the numbers differ, since each feature
has a version of its own:

* Changed behaviour of an existing command or trigger must depend on `db.version(feature)`.
* A feature that is new to the cluster has the version 0 at first, and its triggers do not run.
* A release may lack a whole feature, as long as no stored row and no entry needs it.
* A version is never lowered. Before the first entry, each feature counts as version 1.
"""

from __future__ import annotations

import zlib
from collections.abc import Mapping
from functools import lru_cache
from typing import ClassVar

from attrs import field, frozen

from catalog.rpc.codec import MESSAGE_BYTES_MAX
from catalog.store.command import Command
from catalog.store.content import Store
from quorum.objects.active_schema import PARSED_MAX, ActiveSchema, Schemas, encode_schemas
from quorum.objects.schema import Schema


@frozen
class RaiseVersions(Command[None]):
    """Record these schemas, and raise the versions of features to these. None is lowered."""

    internal: ClassVar[bool] = True

    versions: Mapping[str, int]
    schemas: bytes = field(default=b"", repr=False)
    """The result of `packed`; empty: the recorded ones stay."""

    def apply(self, db: Store) -> None:
        """Record the release. A server that does not support it stops here."""
        db.raise_versions(self.versions, self.schemas)


def packed(schemas: Schemas) -> bytes:
    """Encode schemas for the log and for snapshots. They repeat many classes, so compress them."""
    return zlib.compress(encode_schemas(schemas))


def active_of(data: bytes, own: Schemas) -> ActiveSchema | None:
    """Return the translations between `packed` schemas and ours; `None` if there are none."""
    return _parsed(data, tuple(own.items())) if data else None


@lru_cache(PARSED_MAX)
def _parsed(data: bytes, own: tuple[tuple[str, Schema], ...]) -> ActiveSchema:
    return ActiveSchema(zlib.decompressobj().decompress(data, MESSAGE_BYTES_MAX), dict(own))


def higher(versions: Mapping[str, int], than: Mapping[str, int]) -> dict[str, int]:
    """Return the versions that are above those in `than`, sorted by feature."""
    return {name: one for name, one in sorted(versions.items()) if one > than.get(name, 0)}


def unsupported(versions: Mapping[str, int], supported: Mapping[str, int]) -> dict[str, int]:
    """Return the versions that are higher than supported. Missing features are ignored."""
    return {name: one for name, one in higher(versions, supported).items() if name in supported}


def describe(versions: Mapping[str, int]) -> str:
    """Return a text such as "version 2 of feature 'gpus'"."""
    return ", ".join(f"version {one} of feature {name!r}" for name, one in versions.items())
