"""The table of sessions, with its commands and queries.

A session ends when it is destroyed (by its owner, or by the leader after its TTL), when its node is
deregistered, and when one of its checks becomes critical or is deregistered. The triggers of other
features then release its keys and delete its prepared queries.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from attrs import field, frozen
from attrs.validators import instance_of

from catalog.registry.services.checks import Status
from catalog.features.services.commands import require_node, unknown_check
from catalog.features.services.records import own_checks
from catalog.features.services.table import SERVICE_TABLE
from catalog.registry.services.values import Instance, NodeView
from catalog.registry.sessions.values import SessionRecord
from catalog.limits import check_name, check_optional_name
from catalog.needs import FILTERED, WRITE, Need
from catalog.rpc.request import Answerer, Request, request
from catalog.unchecked import evolve_unchecked
from catalog.store.command import Command, Refusal, Refuse
from catalog.store.query import QueryRequest
from catalog.store.table import Table

if TYPE_CHECKING:
    from catalog.store.content import Store


GRACE_FACTOR: Final = 2.0
"""A session expires after this many TTLs without a renewal, as in Consul: the owner may rely on its
TTL, and the leader's clock may differ."""
UNKNOWN_SESSION: Final = "unknown session"
CHECK_CRITICAL: Final = "check critical"
"""The codes of refusals; the second means that a session would depend on a critical check."""


def _check_key(node: str, check_id: str) -> str:
    return f"{node}\0{check_id}"


SESSION_TABLE: Final = Table(
    "sessions",
    SessionRecord,
    "id",
    {
        "node": lambda session: [session.node.lower()],
        "check": lambda session: [_check_key(session.node, one) for one in session.checks],
    },
    ttl=lambda session: None if session.ttl is None else GRACE_FACTOR * session.ttl,
    watch_needs=lambda _index, _value: (),  # each session hides itself
)
"""The table of sessions."""


@SESSION_TABLE.on_change_of(SERVICE_TABLE)
def _end_with_node_or_check(
    db: Store, old: NodeView | Instance | None, new: NodeView | Instance | None
) -> None:
    if old is None:
        return
    sessions, node = db[SESSION_TABLE], old.node.name
    if new is None and node not in db[SERVICE_TABLE].records:
        groups = [("node", node.lower())]
    else:
        groups = [("check", _check_key(node, one)) for one in _lost_checks(old, new)]
    for group in groups:
        for session in sessions.where(*group):
            if session.node == node:
                sessions.delete(session.id)


def _lost_checks(old: NodeView | Instance, new: NodeView | Instance | None) -> list[str]:
    """Return the IDs of the checks that are critical after a change, or that it removed."""
    after = {state.id: state.status for state in own_checks(new)}
    critical = [check_id for check_id, status in after.items() if status is Status.CRITICAL]
    return critical + [state.id for state in own_checks(old) if state.id not in after]


def require_session(db: Store, session_id: str) -> None:
    """Raise `Refuse` if a session does not exist."""
    if db[SESSION_TABLE].get(session_id) is None:
        raise Refuse(
            f"invalid session {session_id!r}: it does not exist, or has ended; create another one",
            UNKNOWN_SESSION,
        )


def _needs_to_change(db: Store, session_id: str) -> tuple[Need, ...]:
    session = db[SESSION_TABLE].get(session_id)
    return () if session is None else (Need("session", WRITE, session.node),)


@frozen
class CreateSession(Command[None]):
    """Create a session. Its node and checks must exist, and no check may be critical."""

    session: SessionRecord = field(validator=instance_of(SessionRecord))

    def apply(self, db: Store) -> None:
        """See `Command.apply`."""
        session, node = self.session, self.session.node
        record = require_node(db, node)
        for check_id in session.checks:
            state = record.state(check_id)
            if state is None:
                raise unknown_check(check_id, node)
            if state.status is Status.CRITICAL:
                raise Refuse(
                    f"check {check_id!r} on node {node!r} is in critical state: wait until it "
                    f"passes, or create the session without it",
                    CHECK_CRITICAL,
                )
        if db[SESSION_TABLE].get(session.id) is not None:
            raise Refuse(
                f"session {session.id!r} already exists: choose another ID at random",
                Refusal.ID_TAKEN,
            )
        db[SESSION_TABLE].put(evolve_unchecked(session, node=record.view.node.name))

    def needs(self, db: Store) -> Iterable[Need]:
        """See `Command.needs`."""
        return (Need("session", WRITE, db[SERVICE_TABLE].node_names.of(self.session.node)),)


@frozen
class DestroySession(Command[None]):
    """End a session; an unknown one is not an error."""

    session: str = field(validator=check_name)

    def apply(self, db: Store) -> None:
        """See `Command.apply`."""
        db[SESSION_TABLE].delete(self.session)

    def needs(self, db: Store) -> Iterable[Need]:
        """See `Command.needs`."""
        return _needs_to_change(db, self.session)


@request(needs=FILTERED)
@frozen
class Sessions(QueryRequest[tuple[SessionRecord, ...]]):
    """Return all sessions, or those of one node."""

    node: str = field(default="", validator=check_optional_name)

    def run(self, db: Store) -> tuple[SessionRecord, ...]:
        """See `Query.run`."""
        table = db[SESSION_TABLE]
        return table.where("node", self.node.lower()) if self.node else table.all()


@request(needs=FILTERED)
@frozen
class GetSession(QueryRequest[SessionRecord | None]):
    """Return a session."""

    session: str = field(validator=check_name)

    def run(self, db: Store) -> SessionRecord | None:
        """See `Query.run`."""
        return db[SESSION_TABLE].get(self.session)


@request(Answerer.LEADER, needs=lambda renew, node: _needs_to_change(node.db, renew.session))
@frozen
class RenewSession(Request[SessionRecord | None]):
    """Keep a session alive for another TTL; `None`: the session has ended.

    Only the leader can answer, because it counts the time.
    """

    session: str = field(validator=check_name)
