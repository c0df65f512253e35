"""Stops a backup from overwriting another cluster's, which may be the last copy of its data.

A backup is a snapshot file. In release 0.5 the registry had its own format, and a nightly job may
find such a file at its target path, so this module reads the headers of both.
"""

from __future__ import annotations

import json
from contextlib import closing
from pathlib import Path
from typing import Final

from quorum._core.messages import ClusterId, Index
from quorum.storage._disk import Disk, RealDisk, Source
from quorum.storage._snapshot_file import read_mark
from quorumkit._durable_files import check_replaceable
from quorumkit._net.cluster_ids import succeeds

_REGISTRY_MAGIC: Final = b"catalog-snapshot/"
_REGISTRY_HEAD_BYTES_MAX: Final = 8192


def choose_target(
    path: Path, cluster_id: ClusterId, index: Index, disk: Disk | None = None
) -> Path:
    """Return `path`, or a sibling path if `path` holds another cluster's backup. This blocks."""
    if disk is None:
        check_replaceable(path)
    try:
        with closing((disk or RealDisk()).open(path)) as source:
            old_id, old_index = _origin(source)
    except (FileNotFoundError, ValueError):
        return path  # there is nothing that could be restored
    if not old_id and index >= old_index:
        return path  # a registry of 0.4 has noted no ID, so only a lower index reveals a new one
    is_ours = cluster_id == old_id or succeeds(cluster_id, old_id)
    return path if is_ours else path.with_name(f"{path.name}.{cluster_id}")


def raise_if_saved_beside(path: Path, target: Path) -> None:
    """Raise `FileExistsError` if the backup for `path` has been saved under another name."""
    if target != path:
        raise FileExistsError(
            f"{path} is the backup of another cluster, so it was kept, and the new backup is "
            f"{target}. If this cluster has lost its data, restore the old backup. Otherwise move "
            f"that file away"
        )


def is_of_registry(source: Source) -> bool:
    """Return whether a registry of release 0.5 or before has written this file in its format."""
    return source.read_at(len(_REGISTRY_MAGIC), 0) == _REGISTRY_MAGIC


def _origin(source: Source) -> tuple[ClusterId, Index]:
    """Return the cluster and the index of a backup; raise `ValueError` for any other file."""
    if not is_of_registry(source):
        mark = read_mark(source)
        return mark.members.cluster_id, mark.index
    _, line, _ = source.read_at(_REGISTRY_HEAD_BYTES_MAX, 0).split(b"\n", 2)
    head = json.loads(line)
    return head.get("cluster_id", ""), head.get("index", 0)
