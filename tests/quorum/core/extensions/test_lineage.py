"""quorum._core.extensions.lineage: the IDs of recovered clusters."""

from __future__ import annotations

from quorum._core.extensions.lineage import FIRST_INDEX_MAX, first_index_of, recovered_id
from quorum._core.messages import ID_LENGTH_MAX
from quorumkit._net.cluster_ids import succeeds

ORIGINAL = "5d41402abc4b2a76"


def test_an_id_has_the_first_index_of_the_last_recovery():
    """It does not grow beyond its limit, however often the cluster is recovered."""
    last = recovered_id(recovered_id(ORIGINAL, 1000), FIRST_INDEX_MAX)
    assert (0, FIRST_INDEX_MAX) == (first_index_of(ORIGINAL), first_index_of(last))
    assert len(last) <= ID_LENGTH_MAX


def test_only_a_later_recovery_of_the_same_data_succeeds_a_cluster():
    """A client follows its cluster to these, and to no others."""
    first, second = recovered_id(ORIGINAL, 1000), recovered_id(ORIGINAL, 2000)
    assert succeeds(first, ORIGINAL)
    assert succeeds(second, first)
    for other in (ORIGINAL, first, "", recovered_id("0" * 16, 3000)):
        assert not succeeds(other, first)
