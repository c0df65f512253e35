"""Finds calls that are in the cluster's active release but that some member does not support.

Such a member was rolled back, or its new release has removed something. The servers learn each
other's schemas through `quorum._core.extensions.schemas`.
"""

from __future__ import annotations

import zlib
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final

import cbor2

from quorum._core.messages import NodeId
from quorum._values.active_schema import Schemas, encode_schemas
from quorum._values.schema import Schema
from quorum._values.translation import Purpose, Translator, Untranslatable

UNPACKED_BYTES_MAX: Final = 16 << 20
"""The limit for the schemas of one member, after they were decompressed."""

_ADVICE: Final = "it works once all servers run this release. In a rollback, roll its caller back"


class OtherReleases:
    """The commands of the members whose releases differ from ours. `own` has our commands."""

    def __init__(self, own: Schemas) -> None:
        self._own = own
        self._readers: dict[NodeId, dict[str, Translator]] = {}
        """The readers with which each differing member decodes our calls, by command name."""

    def __bool__(self) -> bool:
        return bool(self._readers)

    def pack_own(self) -> bytes:
        """Encode our schemas for the other members. They repeat many classes, so compress them."""
        return zlib.compress(encode_schemas(self._own))

    def update(self, packed: Mapping[NodeId, bytes]) -> None:
        """Replace the other members' schemas. Other threads may call `refusal` concurrently."""
        readers = {}
        for member, data in packed.items():
            with suppress(Exception):  # no message of a peer may stop this server
                theirs = cbor2.loads(zlib.decompressobj().decompress(data, UNPACKED_BYTES_MAX))
                readers[member] = {
                    name: Translator(self._own[name], Schema.from_plain(theirs[name]), Purpose.READ)
                    for name in self._own.keys() & theirs.keys()
                }
        self._readers = readers

    def refusal(self, command: str, arguments: Any) -> str:
        """Return why some member could not apply this call; an empty string if all could."""
        for member, readers in self._readers.items():
            if command not in readers:
                return f"{member} runs a release without the command {command!r}; {_ADVICE}"
            try:
                readers[command].translate(arguments)
            except Untranslatable as error:
                problem = f"{error.without_values()} in {command!r}"
                return f"{member} runs a release that cannot read {problem}; {_ADVICE}"
        return ""
