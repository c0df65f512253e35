"""Counters of an agent's traffic, and the snapshot of them that users get."""

from __future__ import annotations

from attrs import define

from rumor._core.swim import Statistics


@define
class Traffic:
    """Counters of datagrams and streams. They start at zero with the agent."""

    datagrams_sent: int = 0
    datagrams_unsent: int = 0
    """Datagrams that the system refused, because its buffer was full or there was no route."""
    bytes_sent: int = 0
    """Payload bytes of datagrams, without UDP and IP headers."""
    datagrams_received: int = 0
    datagrams_malformed: int = 0
    """Dropped, because they do not follow the protocol."""
    datagrams_foreign: int = 0
    """Dropped, because they were sent to another cluster, or to a former owner of the address."""
    datagrams_unauthentic: int = 0
    """Dropped, because they were sealed with none of the keys."""
    datagrams_replayed: int = 0
    """Dropped, because they were recorded before, or sent to another process."""
    datagrams_challenged: int = 0
    """Sealed datagrams between processes that did not know each other yet; see
    `rumor.wire._sealing`."""
    streams_served: int = 0
    streams_refused: int = 0
    """Closed at once, because too many were open."""
    streams_failed: int = 0
    """Streams in either direction that ended with an error."""


@define(kw_only=True)
class AgentStatistics(Traffic):
    """Numbers about one agent at one moment: the counters of its traffic, and those of its core."""

    swim: Statistics
