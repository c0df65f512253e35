"""The string form of cluster IDs, which servers, agents and clients compare.

`quorum._core.extensions.lineage` explains it. Clients import this module instead of Raft.
"""

from __future__ import annotations

import re

_RECOVERED = re.compile(r"(.*)-([0-9a-f]{1,15})")


def split_id(cluster_id: str) -> tuple[str, int]:
    """Return the original cluster ID, and the first index after a recovery (0 if none)."""
    match = _RECOVERED.fullmatch(cluster_id)
    return (match[1], int(match[2], 16)) if match else (cluster_id, 0)


def succeeds(new: str, old: str) -> bool:
    """Return whether `new` stems from the same bootstrap as `old`, and was recovered later."""
    (new_origin, new_index) = split_id(new)
    (old_origin, old_index) = split_id(old)
    return new_origin == old_origin and new_index > old_index
