"""Pure functions that compute quorums.

Most decisions of a leader ask for the highest value that a majority has reached. That value is a
log index for a commit (§5.3), the number of a round for a read (thesis 6.4), or the time of the
last contact for CheckQuorum (thesis 6.2). In a joint configuration a majority of both sets is
needed (§6), so the result is the lesser of the two.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TypeVar

from quorum._core.messages import Members, NodeId

Number = TypeVar("Number", int, float)


def reached(members: Members, values: Mapping[NodeId, Number], absent: Number) -> Number:
    """Return the highest value that a majority (of both sets, when joint) has reached.

    A voter that is missing from `values` counts as `absent`. Without voters the result is `absent`.
    """
    agreed = _majority_value(members.voters, values, absent)
    if members.outgoing:
        agreed = min(agreed, _majority_value(members.outgoing, values, absent))
    return agreed


def _majority_value(
    voters: Sequence[NodeId], values: Mapping[NodeId, Number], absent: Number
) -> Number:
    if not voters:
        return absent
    # Sorting beats anything cleverer for the handful of servers that a cluster has.
    ranked = []
    for voter in voters:
        ranked.append(values.get(voter, absent))  # noqa: PERF401 - faster for so few
    ranked.sort()
    return ranked[(len(voters) - 1) // 2]


def won(members: Members, votes: Mapping[NodeId, bool]) -> bool:
    """Return True if a majority has granted its vote (§5.2). Each voter counts once."""
    return bool(members.voters) and all(
        sum(votes.get(voter, False) for voter in voters) > len(voters) // 2
        for voters in (members.voters, members.outgoing)
        if voters
    )


def lost(members: Members, votes: Mapping[NodeId, bool]) -> bool:
    """Return True if the refusals so far make winning impossible."""
    return any(
        sum(not votes.get(voter, True) for voter in voters) * 2 >= len(voters)
        for voters in (members.voters, members.outgoing)
        if voters
    )
