"""Counters of an agent's traffic, and the snapshot of them that users get."""

from __future__ import annotations

from attrs import asdict, define, frozen

from rumor._core.swim import Statistics


@define
class Traffic:
    """Counters of datagrams and streams; see :class:`AgentStatistics`."""

    datagrams_sent: int = 0
    datagrams_unsent: int = 0
    bytes_sent: int = 0
    datagrams_received: int = 0
    datagrams_malformed: int = 0
    datagrams_foreign: int = 0
    datagrams_unauthentic: int = 0
    datagrams_replayed: int = 0
    datagrams_challenged: int = 0
    streams_served: int = 0
    streams_refused: int = 0
    streams_failed: int = 0

    def statistics(self, swim: Statistics) -> AgentStatistics:
        """Return a snapshot, together with the core's numbers."""
        return AgentStatistics(swim=swim, **asdict(self))


@frozen
class AgentStatistics:
    """Numbers about one agent. Counters start at zero with the agent."""

    swim: Statistics
    datagrams_sent: int
    datagrams_unsent: int
    """Datagrams that the system refused, because its buffer was full or there was no route."""
    bytes_sent: int
    """Payload bytes of datagrams, without UDP and IP headers."""
    datagrams_received: int
    datagrams_malformed: int
    """Dropped, because they do not follow the protocol."""
    datagrams_foreign: int
    """Dropped, because they were sent to another cluster, or to a former owner of the address."""
    datagrams_unauthentic: int
    """Dropped, because they were sealed with none of the keys."""
    datagrams_replayed: int
    """Dropped, because they were recorded before, or sent to another process."""
    datagrams_challenged: int
    """Sealed datagrams between processes that did not know each other yet; see
    `rumor.wire._sealing`."""
    streams_served: int
    streams_refused: int
    """Closed at once, because too many were open."""
    streams_failed: int
    """Streams in either direction that ended with an error."""
