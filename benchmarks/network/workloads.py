"""The networks and calls of the `network` benchmark, and the physical limit of each call."""

from __future__ import annotations

from typing import Final

from attrs import frozen

MACHINES: Final = ("leader", "near", "far")
"""Each machine runs one server: the leader, its nearest follower, and the other follower."""
NETWORKS: Final = {
    "regions": {("leader", "near"): 30, ("leader", "far"): 70, ("near", "far"): 80},
    "zones": {("leader", "near"): 2, ("leader", "far"): 2, ("near", "far"): 2},
}
"""The round-trip times between the machines, in milliseconds."""
SYNC_MS: Final = 3


def round_trip_ms(network: str, source: str, target: str) -> int:
    """Return the round-trip time between two machines, or 0 within one."""
    trips = NETWORKS[network]
    return 0 if source == target else trips.get((source, target)) or trips[target, source]


@frozen
class Workload:
    """One row of the table."""

    network: str
    call: str
    machine: str
    """Where the caller runs."""
    route: str = "local"
    """The caller is a client of the `local` server or of the `leader`, or is `embedded`."""
    rate: int = 100
    """The mean number of calls per second."""

    @property
    def name(self) -> str:
        """The text that `--rows` searches."""
        return f"{self.network} {self.call} {self.machine} {self.route}"

    @property
    def server(self) -> str:
        """The machine whose server receives the call."""
        return "leader" if self.route == "leader" else self.machine

    @property
    def limit_ms(self) -> float:
        """The time that packets and one sync need on this route, with infinitely fast software."""
        to_server = round_trip_ms(self.network, self.machine, self.server)
        # The leader and any one follower are a majority.
        follower = "near" if self.server == "leader" else self.server
        majority = round_trip_ms(self.network, "leader", follower)
        limits = {
            "write": to_server + majority + SYNC_MS,
            "first write": 2 * to_server + majority + SYNC_MS,  # with TCP's handshake
            "read": to_server + majority,
            "stale read": to_server,
            "watch": majority / 2 + SYNC_MS,  # of a write at the leader, seen at a follower
        }
        return limits[self.call]


WORKLOADS: Final = (
    Workload("regions", "write", "leader", "embedded"),
    Workload("regions", "write", "leader"),
    Workload("regions", "write", "near", "embedded"),
    Workload("regions", "write", "near"),
    Workload("regions", "write", "near", "leader"),
    Workload("regions", "write", "far"),
    Workload("regions", "read", "leader"),
    Workload("regions", "read", "near"),
    Workload("regions", "read", "near", "leader"),
    Workload("regions", "stale read", "near"),
    Workload("regions", "watch", "near", rate=20),
    Workload("regions", "first write", "near", "leader", rate=10),
    Workload("zones", "write", "leader"),
    Workload("zones", "write", "near", "embedded"),
    Workload("zones", "write", "near"),
    Workload("zones", "read", "near"),
)
