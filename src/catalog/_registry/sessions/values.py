"""Sessions, which hold keys as locks.

A session lives as long as it is renewed and its checks pass. When it is invalidated, its keys are
released or deleted, and cannot be acquired again until its lock delay expires. In that time a slow
holder can notice that it lost the lock. Fencing tokens stop even slower ones.
"""

from __future__ import annotations

import enum

from attrs import field, frozen
from attrs.validators import instance_of

from catalog._cluster.callers import Caller
from catalog._registry.services.checks import GOSSIP_CHECK
from catalog.limits import (
    INTERVAL_SECONDS_MIN,
    LOCK_DELAY_SECONDS_MAX,
    check_name,
    check_names,
    check_text,
    clip,
    duration_range,
    seconds,
    strings,
)

NO_AGENT = "no-agent"
"""The `node` of a session whose program has no agent. The catalog has no such node."""
SESSION_SECONDS_MAX = 86400.0
"""The longest TTL of a session; as in Consul."""
check_ttl = duration_range(INTERVAL_SECONDS_MIN, SESSION_SECONDS_MAX, "a day")
check_lock_delay = duration_range(0, LOCK_DELAY_SECONDS_MAX, f"{LOCK_DELAY_SECONDS_MAX:g} seconds")


class Behaviour(enum.Enum):
    """What happens to a session's keys when it is invalidated."""

    RELEASE = "release"
    DELETE = "delete"


@frozen
class SessionRecord:
    """A session, whose lifetime is tied to its node, its checks and its TTL."""

    id: str = field(validator=check_name)
    """A UUID that the client chooses."""
    node: str = field(validator=check_name)
    name: str = field(default="", converter=clip, validator=check_text)
    behaviour: Behaviour = field(default=Behaviour.RELEASE, validator=instance_of(Behaviour))
    ttl: float | None = field(default=None, converter=seconds, validator=check_ttl)
    """The time to live in seconds. Without renewal, the session expires after two TTLs."""
    lock_delay: float = field(default=15.0, converter=seconds, validator=check_lock_delay)
    """How long unreleased keys cannot be acquired after the session ends, in seconds."""
    node_checks: tuple[str, ...] = field(
        default=(GOSSIP_CHECK,), converter=strings, validator=check_names
    )
    service_checks: tuple[str, ...] = field(default=(), converter=strings, validator=check_names)
    """Check IDs. The session is invalidated if any of them becomes critical or is deregistered."""
    create_index: int = 0
    modify_index: int = 0

    @property
    def checks(self) -> tuple[str, ...]:
        """The IDs of all checks on which the session depends."""
        return (*self.node_checks, *self.service_checks)

    @property
    def lower_node(self) -> str:
        """The node's name in lower case, by which its sessions are listed."""
        return self.node.lower()

    @property
    def checks_on_node(self) -> frozenset[tuple[str, str]]:
        """`(node, check ID)` pairs, used to find the sessions that depend on a failed check."""
        return frozenset((self.node, check_id) for check_id in self.checks)

    def visible_to(self, caller: Caller) -> SessionRecord | None:
        """See `Caller.visible`."""
        return self if caller.may_read("session", self.node) else None
