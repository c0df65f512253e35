"""The exceptions of rumor; each message says what state things are in and what to do next.

RumorError
├── ConfigError            also a ValueError: a setting is out of its range, nothing was started
├── JoinFailed             no seed answered; the agent keeps its list and may try again
├── MetaTooLarge           also a ValueError: the metadata exceeds its limit, the old stays
├── RecordsTooLarge        also a ValueError: a record exceeds a limit, nothing was published
├── EventTooLarge          also a ValueError: the event exceeds its limits, it was not sent
├── QueryInvalid           also a ValueError: a query or answer is too long, or invalid
├── KeysIncomplete         not all members carried out a key operation; see `report`
├── NotFailed              also a ValueError: a member to dismiss is alive or unknown
├── Overloaded             too many events or queries are under way; nothing was sent, try later
├── AgentClosed            the agent has left or was closed; open a new one
└── ProtocolError          bytes from the network are not ours; they are dropped and counted
    ├── ForeignCluster     they are well formed, but of another cluster
    ├── NoCommonVersion    they are of a release that is too old or too new
    └── NotAuthentic       no key of ours sealed them
        └── Replayed       a key did, but they were recorded, or meant for another process
"""

from __future__ import annotations

from quorumkit._errors import ErrorWithOutcome


class RumorError(Exception):
    """The base class of this package's exceptions."""


class ConfigError(RumorError, ValueError):
    """A setting is invalid. Nothing was started; correct the setting that is named."""


class JoinFailed(RumorError):
    """None of the seeds answered.

    The agent runs on with the members that it knows, remembers the seeds, and goes on trying
    them by itself. Check the addresses and the cluster's name, or call ``join`` again.
    """


class MetaTooLarge(RumorError, ValueError):
    """The metadata exceeds its size limit. The old metadata stays; shorten the new one."""


class RecordsTooLarge(RumorError, ValueError):
    """A key, or all records of a member together, exceed their limit. Nothing was published."""


class EventTooLarge(RumorError, ValueError):
    """An event's name or payload exceeds its limit in bytes. It was not sent; shorten it."""


class QueryInvalid(RumorError, ValueError):
    """A query or an answer is too long or invalid. It was not sent; correct it."""


class KeysIncomplete(RumorError, ErrorWithOutcome):
    """Not all living members have carried out a key operation, or it would lock some out.

    All members still understand each other. `report` is the :class:`~rumor.KeyReport`: the answer
    or the error of each member. `has_begun` is True if some members may have changed their keys.
    """

    def __init__(self, message: str, report: object, *, has_begun: bool = False) -> None:
        super().__init__(message)
        self.report = report
        self.has_begun = has_begun
        self.outcome = "Some members may have done it." if has_begun else "No key was changed."


class NotFailed(RumorError, ValueError):
    """A member cannot be dismissed: it is alive or unknown. Nothing changed."""


class Overloaded(RumorError, ErrorWithOutcome):
    """Too many events or queries are under way. Nothing was sent; try again in a second."""

    outcome = "Nothing was sent."


class AgentClosed(RumorError):
    """The agent has left the cluster or was closed. It changed nothing; open a new agent."""


class ProtocolError(RumorError):
    """A peer's bytes break the protocol.

    Raised by :mod:`rumor.wire._codec` only, before any state is touched. Drop the bytes; the driver
    does so and counts them.
    """


class ForeignCluster(ProtocolError):
    """The bytes are well formed but belong to a cluster of another name. Drop them."""


class NoCommonVersion(ProtocolError):
    """The peer speaks none of our versions of the protocol. Upgrade the older of the two."""


class NotAuthentic(ProtocolError):
    """None of our keys authenticates the bytes for this cluster and purpose. They are dropped."""


class Replayed(NotAuthentic):
    """The bytes are a recording, or were meant for another process. Drop them unread."""
