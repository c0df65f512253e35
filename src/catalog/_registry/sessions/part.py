"""The sessions, with their commands and queries.

A session is invalidated when it is destroyed or expires, when its node is deregistered, or when one
of its checks becomes critical or is deregistered. Other parts react to the `session_ended` event,
for example by releasing the session's keys.
"""

from __future__ import annotations

from typing import Final

from attrs import Factory, define

import quorum
from catalog._cluster.callers import ANY_WRITE, WRITE, Need, needs
from catalog._cluster.validation import evolve_unchecked
from catalog._registry.calls import Reply, announce, now, registry, reply, written
from catalog._registry.indexes import index_of, note_change, note_end
from catalog._registry.services.checks import Status
from catalog._registry.services.part import Services, unknown_check
from catalog._registry.sessions.values import NO_AGENT, SessionRecord
from catalog._registry.timers import Timers, expire_due_timers
from catalog.errors import Refusal, Refused
from quorum.batteries import Table
from quorumkit._urgent import urgent

GRACE_FACTOR: Final = 2.0
"""A session expires after this many TTLs without a renewal, as in Consul: the owner may rely on its
TTL, and the leader's clock may differ."""
UNKNOWN_SESSION: Final = "unknown session"
"""The session does not exist, or has ended."""
CHECK_CRITICAL: Final = "check critical"
"""The session would depend on a critical check."""

ANY_SESSION: Final = "sessions"
"""The topic for the creation and invalidation of all sessions. Renewals do not count."""


@define
class Sessions(quorum.lowlevel.Expiring):
    """The registry part that stores sessions. Requires the `services` part."""

    rows: Table[str, SessionRecord] = Factory(Table)
    timers: Timers = Factory(Timers)

    @needs()
    def get(self, session: str) -> Reply[SessionRecord | None]:
        """Return a session by ID. The reply's value is `None` if it does not exist."""
        if (row := self.rows.get(session)) is None:
            return reply(None, index_of(_session_topic(session)))
        return reply(row, row.modify_index)

    @needs()
    def all(self, node: str = "") -> Reply[tuple[SessionRecord, ...]]:
        """Return the sessions of `node`, or by default those of all nodes, sorted by ID."""
        if node:
            rows = self.rows.where("lower_node", node.lower())
            topic = _node_topic(node)
        else:
            rows = self.rows.scan()
            topic = ANY_SESSION
        return reply(tuple(rows.values()), index_of(topic))

    def _permissions_to_create(self, session: SessionRecord) -> Need:
        """Require write access to the sessions of the node, under its stored spelling."""
        node = registry().services._stored_node_name(session.node)  # noqa: SLF001 - hidden from clients
        return Need("session", WRITE, node)

    def _permissions_to_change(self, session: str) -> Need:
        """Require write access to the sessions of this session's node."""
        row = self.rows.get(session)
        if row is None:
            return ANY_WRITE  # there is no such session, but the command still takes a log entry
        return Need("session", WRITE, row.node)

    @needs(_permissions_to_create)
    @quorum.command
    def create(self, session: SessionRecord) -> int:
        """Create a session, and return the log index.

        Raises:
            Refused: its node or one of its checks is unknown, a check is critical, or its ID is
                taken.

        """
        services: Services = registry().services
        node = services.read_node(session.node).node.name
        for check_id in session.checks:
            _require_usable_check(services, node, check_id)
        return self._add(evolve_unchecked(session, node=node))

    @needs(Need("session", WRITE, NO_AGENT))
    @quorum.command
    def create_detached(self, session: SessionRecord) -> int:
        """Create a session that depends only on its TTL, for a program without an agent.

        Returns the log index. Raises `Refused` if the session's ID is taken, or unless it has the
        node `NO_AGENT`, a TTL and no checks.
        """
        is_detached = session.node == NO_AGENT and not session.checks
        if not is_detached or session.ttl is None:
            raise Refused(f"a detached session needs the node {NO_AGENT!r}, a TTL, and no checks")
        return self._add(session)

    def _add(self, session: SessionRecord) -> int:
        """Store a new session, and return the log index. Raise `Refused` if its ID is taken."""
        if session.id in self.rows:
            text = f"session {session.id!r} already exists: choose another ID at random"
            raise Refused(text, Refusal.ID_TAKEN)
        self.rows.put(session.id, written(session, old=None))
        self.renew(session.id)  # starts the timer of its TTL
        note_change(ANY_SESSION, _node_topic(session.node))
        return now().index

    @needs(_permissions_to_change)
    @quorum.command
    @urgent
    def renew(self, session: str) -> SessionRecord | None:
        """Renew a session for another TTL and return it, or `None` if it no longer exists."""
        row = self.rows.get(session)
        if row is not None and row.ttl is not None:
            self.timers.start_lease(session, GRACE_FACTOR * row.ttl)
        return row

    @needs(_permissions_to_change)
    @quorum.command
    def destroy(self, session: str) -> int:
        """Destroy a session, and return the log index. An unknown session is not an error."""
        if (row := self.rows.pop(session)) is not None:
            self.timers.stop(session)
            note_end(_session_topic(session))
            note_change(ANY_SESSION, _node_topic(row.node))
            announce("session_ended", row)
        return now().index

    def next_expiry(self) -> float | None:
        """See `quorum.lowlevel.Expiring.next_expiry`."""
        return self.timers.earliest()

    def _expire(self, now: float) -> None:  # noqa: ARG002 - the timers know it
        expire_due_timers(self.timers, end=self.destroy, describe=self._describe)

    def _describe(self, session: str) -> str:
        """Describe a session for a log message, without revealing its ID."""
        return f"a session on {self.rows[session].node!r}"

    def _on_node_removed(self, node: str) -> None:
        for session in self.rows.where("node", node):
            self.destroy(session)
        note_end(_node_topic(node))

    def _on_check_lost(self, node: str, check_id: str) -> None:
        for session in self.rows.where("checks_on_node", (node, check_id)):
            self.destroy(session)


def require_session(session: str) -> None:
    """Raise `Refused` if a session does not exist."""
    if session not in registry().sessions.rows:
        raise Refused(
            f"invalid session {session!r}: it does not exist, or has ended; create another one",
            UNKNOWN_SESSION,
        )


def _require_usable_check(services: Services, node: str, check_id: str) -> None:
    """Raise `Refused` unless the node has a check with exactly this ID that is not critical."""
    state = services.read_check(node, check_id).state
    # `read_check` ignores case, but a failing check finds its sessions by its exact ID.
    if state.id != check_id:
        raise unknown_check(check_id, node)
    if state.status is Status.CRITICAL:
        raise Refused(
            f"check {check_id!r} on node {node!r} is in critical state: wait until it passes, or "
            f"create the session without it",
            CHECK_CRITICAL,
        )


def _session_topic(session: str) -> str:
    return f"session/{session}"


def _node_topic(node: str) -> str:
    return f"sessions/{node.lower()}"
