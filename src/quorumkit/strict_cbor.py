"""Options for decoding CBOR from the network in time and memory that are linear in its size."""

from __future__ import annotations

from typing import Any, Final, NoReturn


class NoTags(dict[int, Any]):
    """A table of decoders that refuses all tags, including those that cbor2 learns later."""

    def __missing__(self, tag: int) -> NoReturn:
        raise ValueError(f"CBOR tags are not used here, and this is tag {tag}")


STRICT: Final[dict[str, Any]] = {
    "semantic_decoders": NoTags(),
    "allow_indefinite": False,
    "allow_duplicate_keys": False,
    "strict_hashable_types": True,
}
"""Keyword arguments of `cbor2.loads`. Our protocols use nothing that they refuse."""
