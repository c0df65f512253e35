"""An agent's traffic counters and statistics."""

from __future__ import annotations

from attrs import define

from rumor._core.swim import Statistics


@define
class Traffic:
    """Datagram and stream counters since the agent started."""

    datagrams_sent: int = 0
    datagrams_unsent: int = 0
    """Datagrams that the system refused, because its buffer was full or there was no route."""
    bytes_sent: int = 0
    """Payload bytes of datagrams, without UDP and IP headers."""
    datagrams_received: int = 0
    datagrams_malformed: int = 0
    """Datagrams dropped because they violate the protocol."""
    datagrams_foreign: int = 0
    """Datagrams dropped because they were meant for another cluster or for the address's previous
    owner."""
    datagrams_unauthentic: int = 0
    """Datagrams dropped because no installed key authenticates them."""
    datagrams_replayed: int = 0
    """Datagrams dropped because they were replayed or meant for another process."""
    datagrams_challenged: int = 0
    """Sealed datagrams between processes that did not know each other yet; see
    `rumor.wire._sealing`."""
    streams_served: int = 0
    streams_refused: int = 0
    """Streams closed immediately because too many were open."""
    streams_failed: int = 0
    """Streams in either direction that ended with an error."""


@define(kw_only=True)
class AgentStatistics(Traffic):
    """A snapshot of an agent's traffic and protocol counters."""

    swim: Statistics
