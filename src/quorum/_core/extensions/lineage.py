"""The ID of a recovered cluster: its original ID plus the index at which its log begins.

A cluster recovered from one survivor or restored from a backup may be missing committed entries. It
therefore gets a new ID, and old and new servers reject each other. Its log skips ahead to an index
that the old cluster cannot have reached, so values derived from an index, such as session IDs and
fencing tokens, are never reused.

    5d41402abc4b2a76                a cluster as it was bootstrapped
    5d41402abc4b2a76-65ee3c1b2a400  the same data, recovered at the index 0x65ee3c1b2a400
    copy9c1185a5c5e9-65ee3c1b2a400  a copy, which is unrelated to both

By default that index is the time of the recovery in microseconds. The same backup may have been
restored before, and the backup has no record of that. A later time still gives a higher index than
the earlier cluster has used, unless that cluster has appended a million entries a second on
average.
"""

from __future__ import annotations

from hashlib import sha256

from quorum._core.messages import ClusterId, Identity, Index, NodeId
from quorum.errors import WrongCluster
from quorumkit._net.cluster_ids import split_id

FIRST_INDEX_MAX = (1 << 60) - 1
"""The highest index at which a recovered log can begin; it must fit into a cluster ID."""


def recovered_id(old: ClusterId, first_index: Index) -> ClusterId:
    """Return the ID of the cluster that continues the data of `old` from this index on."""
    return f"{split_id(old)[0]}-{first_index:x}"


def origin_of_copies(original: ClusterId, backup_index: Index) -> ClusterId:
    """Return the ID from which all copies of one backup descend, so that the newest one wins."""
    return "copy" + sha256(f"{original} {backup_index}".encode()).hexdigest()[:12]


def is_copy(cluster_id: ClusterId) -> bool:
    """Return whether a cluster was restored as a copy."""
    return cluster_id.startswith("copy")


def first_index_of(cluster_id: ClusterId) -> Index:
    """Return the index at which the log of a recovered cluster begins; 0 for any other cluster."""
    return split_id(cluster_id)[1]


def check_clusters(ours: Identity, theirs: Identity, sender: NodeId) -> None:
    """Raise `WrongCluster` if the sender belongs to a cluster that was bootstrapped separately."""
    if ours.cluster_id and theirs.cluster_id and ours.cluster_id != theirs.cluster_id:
        raise WrongCluster(
            f"{sender} belongs to the cluster with ID {theirs.cluster_id}, this server to the one "
            f"with ID {ours.cluster_id}: refused. They were bootstrapped separately, or one was "
            f"recovered from the other, and have different data. Check with `quorum status` which "
            f"is the current one. To move a server there, stop it, move its directory aside, and "
            f"start it again"
        )
