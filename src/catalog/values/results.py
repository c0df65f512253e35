"""The results of commands. All replicas return the same."""

from __future__ import annotations

import enum
from typing import TypeAlias

from attrs import frozen

from catalog.features.kv.values import KeyValue
from catalog.features.services.values import Instance, NodeCheck, NodeView
from catalog.rpc.needs import Caller
from catalog.unchecked import replaced


class Refusal(enum.Enum):
    """The reason why a command was not carried out."""

    UNKNOWN_NODE = "unknown node"
    UNKNOWN_SERVICE = "unknown service"
    UNKNOWN_CHECK = "unknown check"
    UNKNOWN_SESSION = "unknown session"
    UNKNOWN_KEY = "unknown key"
    CHECK_TAKEN = "check id taken"
    """Another service of the node has a check with this ID."""
    CONFLICT = "conflict"
    """The modify index differs from the expected one, or an expectation of a transaction failed."""
    CHECK_CRITICAL = "check critical"
    """A session cannot depend on a critical check."""
    ID_TAKEN = "id or name taken"
    """There is another session with this ID, or another query with this name."""
    LOCKED = "locked"
    """Another session holds the key."""
    LOCK_DELAYED = "lock delayed"
    """The lock-delay of the last holder's session is not over."""
    NOT_HOLDER = "not the holder"
    UNKNOWN_ACCESS = "unknown token, policy or role"
    BUILT_IN = "built in"
    """A built-in token or policy cannot be changed in this way."""
    DENIED = "permission denied"
    """The caller's token lacks a permission for this part of a command."""
    TOO_LARGE = "too large"
    """A transaction would return more than one response can hold."""
    MALFORMED = "malformed"
    """The entry cannot be decoded: another version wrote it."""
    FAILED = "failed"
    """The registry has a fault, which this command revealed; it was undone."""


Reason: TypeAlias = tuple[Refusal, str]
"""A refusal and its explanation."""


Value: TypeAlias = KeyValue | NodeView | Instance | NodeCheck
"""The result of a transaction's step. Keys that it wrote are without their value, nodes without
their instances."""


@frozen
class Applied:
    """The result of a command."""

    index: int
    """The log index of the command. Reads at this index or later see its effect."""
    refusal: Refusal | None = None
    detail: str = ""
    """An explanation of the refusal for people, with advice."""
    parts: tuple[Applied, ...] = ()
    """One result for each command of a batch or step of a transaction. `refusal` is then the first
    one of them. A batch has carried out the others, a transaction has changed nothing."""
    values: tuple[Value, ...] = ()
    """The values that a transaction's step, or `Acquire` and `Release`, read or wrote."""

    @property
    def ok(self) -> bool:
        """True if the command was carried out, or needed no change."""
        return self.refusal is None

    def visible_to(self, caller: Caller) -> Applied:
        """See `Caller.visible`."""
        if not self.values and not self.parts:
            return self
        return replaced(self, values=caller.visible(self.values), parts=caller.visible(self.parts))
