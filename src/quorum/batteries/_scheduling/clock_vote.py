"""Lets the instances of a service agree on wall-clock time, even if one clock is wrong.

Cluster time cannot serve as wall-clock time, because it pauses during an outage. But all correct
clocks are ahead of it by the same number of seconds, their *offset*. The instances therefore report
their clocks, and the median offset is taken as correct.

Suppose the clock of the instance running a job jumps a day ahead. The instance cannot tell whether
its clock is wrong or the cluster was down for a day, so it calls a vote and waits. If the other
clocks have moved too, there was an outage. Otherwise it adopts their time.

The constants here are part of the state machine and must be the same on all replicas.
"""

from __future__ import annotations

from collections import defaultdict
from statistics import median_high, median_low
from typing import Final

from attrs import define, field

TOLERANCE_SECONDS: Final = 5.0
"""Clocks within this tolerance agree. A Raft election shifts all offsets by less than this."""

VOTE_SECONDS: Final = 3.0
"""How long the workers have to report their clocks."""

VOTE_SECONDS_MAX: Final = 15.0
"""The longer deadline that applies while most voters are missing, as they may be reconnecting."""

PERIODIC_VOTE_SECONDS: Final = 60.0
"""The minimum interval between routine votes, which detect a clock that was always wrong."""

LIVENESS_VOTE_SECONDS: Final = 5.0
"""The minimum interval between votes while workers have different schedules for a job."""


def machine_of(worker: str) -> str:
    """Return the first part of `machine/process`."""
    return worker.rpartition("/")[0]


@define
class ClockVote:
    """A part of `Schedules`. A copy is named `machine/process`, and each machine has one vote."""

    number: int = 0
    """Counts the votes. The copies watch it, and report their clocks when it changes."""
    began: float = 0.0
    """The cluster time at which the last vote began."""
    reported: dict[str, float] = field(factory=dict)
    """The offsets of the copies in the vote that is open; empty if none is."""
    counted: dict[str, float] = field(factory=dict)
    """The offsets of the copies in the last vote that has ended."""
    offset: float = 0.0
    """The agreed offset: the result of the last completed vote."""
    is_in_doubt: bool = False
    """True while the open vote must be awaited, because a clock has jumped."""

    def report(self, worker: str, clock: float, cluster_time: float) -> None:
        """Add a copy's clock, in seconds since 1970, to the vote that is open.

        If it contradicts that copy's report in this vote, or in the last one if none is open, a new
        vote begins. That report may have been long on its way, or be from before an outage.
        """
        own_offset = clock - cluster_time
        earlier = (
            self.reported.setdefault(worker, own_offset)
            if self.reported
            else self.counted.get(worker)
        )
        if earlier is not None and abs(own_offset - earlier) > TOLERANCE_SECONDS:
            self._begin_vote(worker, own_offset, cluster_time)
            self.is_in_doubt = True

    def time_for(self, worker: str, clock: float, cluster_time: float) -> float | None:
        """Return a copy's clock if it is right, or else the agreed time; None while in doubt."""
        own_offset = clock - cluster_time
        if not self.number:
            self.offset = own_offset
            self._begin_vote(worker, own_offset, cluster_time)
        self.report(worker, clock, cluster_time)
        if self._is_complete(cluster_time):
            self._tally()
        if self.is_in_doubt:
            return None
        if abs(own_offset - self.counted.get(worker, self.offset)) > TOLERANCE_SECONDS:
            self._begin_vote(worker, own_offset, cluster_time)
            self.is_in_doubt = True
            return None
        if cluster_time >= self.began + PERIODIC_VOTE_SECONDS:
            self._begin_vote(worker, own_offset, cluster_time)
        return (
            clock
            if abs(own_offset - self.offset) <= TOLERANCE_SECONDS
            else cluster_time + self.offset
        )

    def repeat_if_outdated(self, worker: str, clock: float, cluster_time: float) -> None:
        """Begin again if a new copy contradicts a vote that may be from before an outage."""
        own_offset = clock - cluster_time
        is_new = worker not in self.reported | self.counted
        if (
            is_new
            and self._is_complete(cluster_time)
            and abs(own_offset - self.offset) > TOLERANCE_SECONDS
        ):
            self._begin_vote(worker, own_offset, cluster_time)
            self.is_in_doubt = True

    def begin_early(self, worker: str, clock: float, cluster_time: float) -> None:
        """Begin a vote to learn which copies are alive, unless one has begun just now."""
        self.report(worker, clock, cluster_time)
        if not self.reported and cluster_time >= self.began + LIVENESS_VOTE_SECONDS:
            self._begin_vote(worker, clock - cluster_time, cluster_time)

    def _begin_vote(self, worker: str, offset: float, cluster_time: float) -> None:
        """Open a new vote on the time, with this worker's clock offset as its first report."""
        self.number += 1
        self.began = cluster_time
        self.reported = {worker: offset}

    def _is_complete(self, cluster_time: float) -> bool:
        """Return whether the vote is over: sooner if most of the last voters have reported."""
        has_most_voters = 2 * len(self.reported) > len(self.counted)
        seconds = VOTE_SECONDS if has_most_voters else VOTE_SECONDS_MAX
        return bool(self.reported) and cluster_time >= self.began + seconds

    def _tally(self) -> None:
        """Close the vote, and adopt the median of the machines' clock offsets."""
        by_machine = defaultdict(list)
        for worker, offset in self.reported.items():
            by_machine[machine_of(worker)].append(offset)
        self.offset = self._median([self._median(offsets) for offsets in by_machine.values()])
        self.counted = self.reported
        self.reported = {}
        self.is_in_doubt = False

    def _median(self, offsets: list[float]) -> float:
        """Return the median. Of two middle values, choose the clock that has jumped less."""
        middle = median_low(offsets), median_high(offsets)
        return min(middle, key=lambda offset: abs(offset - self.offset))
