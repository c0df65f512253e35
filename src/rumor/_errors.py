"""The exceptions that rumor raises. Each message describes the state and what to do next.

RumorError
├── ConfigError            also a ValueError: a setting is out of its range, nothing was started
├── JoinFailed             no seed answered; the agent keeps its list and may try again
├── TooLarge               also a ValueError: something exceeds its limit, nothing was sent
├── KeysIncomplete         not all members carried out a key operation; see `report`
├── NotFailed              also a ValueError: the member for `force_leave` is alive or unknown
├── Overloaded             too many events or queries are under way; nothing was sent, try later
├── AgentClosed            the agent has left or was closed; open a new one
└── ProtocolError          bytes from the network are not ours; they are dropped and counted

The subclasses of `ProtocolError` are private. They tell the driver what to count and to log.
"""

from __future__ import annotations

from quorumkit._errors import ErrorWithOutcome


class RumorError(Exception):
    """The base class of this package's exceptions."""


class ConfigError(RumorError, ValueError):
    """A setting is invalid. Nothing was started; the message names the setting to correct."""


class JoinFailed(RumorError):
    """None of the seeds answered.

    The agent keeps running with the members it knows, and retries the seeds in the background.
    Check the addresses and the cluster name, or call ``join`` again.
    """


class TooLarge(RumorError, ValueError):
    """Metadata, a record, an event, a query or an answer exceeds a limit. Nothing was sent."""


class KeysIncomplete(RumorError, ErrorWithOutcome):
    """A key operation did not complete on every live member, or would lock some out.

    All members can still communicate. `report` is a :class:`~rumor.KeyReport` with each member's
    response or error. `has_begun` is true if some members may have changed their keys.
    """

    def __init__(self, message: str, report: object, *, has_begun: bool = False) -> None:
        super().__init__(message)
        self.report = report
        self.has_begun = has_begun
        self.outcome = "Some members may have done it." if has_begun else "No key was changed."


class NotFailed(RumorError, ValueError):
    """A member cannot be forced to leave: it is alive or unknown. Nothing changed."""


class Overloaded(RumorError, ErrorWithOutcome):
    """Too many events or queries are in flight. Nothing was sent; retry in a second."""

    outcome = "Nothing was sent."


class AgentClosed(RumorError):
    """The agent has left the cluster or was closed. Nothing changed; open a new agent."""


class ProtocolError(RumorError):
    """Data received from a peer violates the protocol.

    It is raised during decoding, before any state changes. Drop the data, as the built-in driver
    does after counting it.
    """


class ForeignCluster(ProtocolError):
    """A message is well formed but belongs to a cluster with a different name. Drop it."""


class NoCommonVersion(ProtocolError):
    """The peer has no protocol version in common with this member. Upgrade the older of the two."""


class NotAuthentic(ProtocolError):
    """No installed key authenticates the message for this cluster and purpose. It is dropped."""


class Replayed(NotAuthentic):
    """A message was replayed or was meant for another process. Drop it unread."""
