"""All tables together, and the effects of each command on them.

A refused command has changed nothing. Some commands have further effects: a critical check ends
sessions, the end of a session releases its keys and deletes its prepared queries, and the removal
of a node ends its sessions and deletes its coordinate.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import assert_never

from attrs import Factory, define

from catalog.config.autopilot import AutopilotConfigInForce
from catalog.features.acl.tables import AccessTable
from catalog.features.coordinates.table import CoordinateTable
from catalog.features.history.timeline import Timeline
from catalog.features.kv.locks import Locks
from catalog.features.kv.table import KeyTable
from catalog.features.kv.values import KeyValue
from catalog.features.queries.table import QueryTable
from catalog.features.services.checks import Status
from catalog.features.services.table import ServiceTable
from catalog.features.sessions.table import SessionTable
from catalog.features.sessions.values import Session
from catalog.state.refusals import (
    conflict,
    critical_check,
    unknown_check,
    unknown_node,
    unknown_session,
)
from catalog.state.rows import Rows, written
from catalog.store.snapshot import Image
from catalog.values.commands import (
    Acquire,
    CreateSession,
    DeleteQuery,
    DeregisterCheck,
    DeregisterNode,
    DeregisterService,
    DestroySession,
    KeyOperation,
    Operation,
    RegisterCheck,
    RegisterNode,
    RegisterService,
    Release,
    SetAutopilotConfig,
    SetCheck,
    SetCoordinates,
    SetNodeHealth,
    SetQuery,
)
from catalog.values.results import Reason


@define
class Tables:
    """The whole state of the catalog, except for the changes that subscribers need."""

    services: ServiceTable = Factory(ServiceTable)
    keys: KeyTable = Factory(KeyTable)
    sessions: SessionTable = Factory(SessionTable)
    locks: Locks = Factory(lambda self: Locks(self.keys, self.sessions), takes_self=True)
    queries: QueryTable = Factory(QueryTable)
    coordinates: CoordinateTable = Factory(CoordinateTable)
    rules: Rows[None, AutopilotConfigInForce] = Factory(Rows)
    """The only row is the autopilot's configuration, if an operator has changed it."""
    access: AccessTable = Factory(AccessTable)
    """Changed by log entries of their own, not by `operate`."""
    timeline: Timeline = Factory(Timeline)

    def operate(self, operation: Operation, index: int, stamp: int) -> Reason | None:
        """Carry out a command with all its effects; return `None`, or why it was refused."""
        if isinstance(operation, KeyOperation):
            return self.keys.operate(operation, index)
        services = self.services
        match operation:
            case Acquire():
                return self.locks.acquire(operation, index, stamp)
            case Release():
                return self.locks.release(operation, index)
            case SetCheck(node, check_id, status, output):
                refused = services.set_check(node, check_id, status, output, index)
            case SetNodeHealth(node, status, output):
                refused = services.set_node_health(node, status, output, index)
            case RegisterService():
                refused = services.register_service(operation, index)
            case DeregisterService():
                refused = services.deregister_service(operation)
            case RegisterCheck():
                refused = services.register_check(operation, index)
            case DeregisterCheck():
                refused = services.deregister_check(operation, index)
            case RegisterNode():
                return services.register_node(operation, index)
            case DeregisterNode():
                refused = services.deregister_node(operation)
                self._follow_node(operation.node, index, stamp)
            case CreateSession(session):
                return self._create_session(session, index)
            case DestroySession(session_id):
                self._end_session(session_id, index, stamp)
                return None
            case SetQuery(query):
                if query.session and self.sessions.get(query.session) is None:
                    return unknown_session(query.session)
                return self.queries.set(query, index)
            case DeleteQuery(query_id):
                self.queries.delete(query_id)
                return None
            case SetCoordinates(coordinates):
                for coordinate in coordinates:
                    if services.bare_node(coordinate.node) is not None:
                        self.coordinates.set(coordinate)
                return None
            case SetAutopilotConfig():
                return self._set_rules(operation, index)
            case _:
                assert_never(operation)
        if services.records.lost_checks:
            self._follow_checks(index, stamp)
        return refused

    def record_changes(self, keys_before: Mapping[str, KeyValue | None]) -> None:
        """Add the effects of the current entry to the timeline, before `services.commit`."""
        services, timeline = self.services, self.timeline
        for name, record in sorted(services.records.nodes_before.items()):
            timeline.node_changed(name, record.view if record else None, services.bare_node(name))
        for place, instance in sorted(services.records.before.items()):
            timeline.instance_changed(instance, services.instance(*place))
        for key, old in keys_before.items():
            new = self.keys.get(key)
            before, after = old.session if old else "", new.session if new else ""
            if before != after:
                revoked = self.sessions.get(before) is None
                timeline.lock_changed(key, self.sessions.get(after), revoked=revoked)

    def rollback(self) -> None:
        """Undo the current entry."""
        self.services.rollback()
        self.keys.rollback()
        self.sessions.rollback()
        self.locks.rollback()
        self.queries.rollback()
        self.coordinates.rollback()
        self.rules.rollback()

    def image(self, applied: int, clock: int) -> Image:
        """Return the content of all tables."""
        return Image(
            applied=applied,
            clock=clock,
            services=self.services.image(),
            keys=self.keys.image(),
            sessions=self.sessions.image(),
            delays=self.locks.image(),
            queries=self.queries.image(),
            coordinates=self.coordinates.image(),
            rules=self.rules.get(None),
            access=self.access.image(),
            timeline=self.timeline.image(),
        )

    @classmethod
    def from_image(cls, image: Image) -> Tables:
        """Return tables with this content."""
        keys, sessions = KeyTable.from_image(image.keys), SessionTable.from_image(image.sessions)
        return cls(
            services=ServiceTable.from_image(image.services),
            keys=keys,
            sessions=sessions,
            locks=Locks.from_image(keys, sessions, image.delays),
            queries=QueryTable.from_image(image.queries),
            coordinates=CoordinateTable.from_image(image.coordinates),
            rules=Rows({} if image.rules is None else {None: image.rules}),
            access=AccessTable.from_image(image.access),
            timeline=Timeline(image.timeline),
        )

    def _set_rules(self, command: SetAutopilotConfig, index: int) -> Reason | None:
        old = self.rules.get(None)
        if refused := conflict(command.cas, old, "the autopilot's configuration"):
            return refused
        self.rules.set(None, written(AutopilotConfigInForce(command.rules), old, index))
        return None

    def _create_session(self, session: Session, index: int) -> Reason | None:
        if self.services.bare_node(session.node) is None:
            return unknown_node(session.node)
        for check_id in session.checks:
            check = self.services.check(session.node, check_id)
            if check is None:
                return unknown_check(check_id, session.node)
            if check.state.status is Status.CRITICAL:
                return critical_check(check_id, session.node)
        return self.sessions.create(session, index)

    def _end_session(self, session_id: str, index: int, stamp: int) -> None:
        if self.locks.end(session_id, index, stamp) is not None:
            for query_id in self.queries.of_session(session_id):
                self.queries.delete(query_id)

    def _follow_checks(self, index: int, stamp: int) -> None:
        """End the sessions whose checks became critical or were removed."""
        lost = self.services.records.lost_checks
        for node, check_id in lost:
            for session_id in self.sessions.on_check(node, check_id):
                self._end_session(session_id, index, stamp)
        lost.clear()

    def _follow_node(self, node: str, index: int, stamp: int) -> None:
        """Remove the sessions and the coordinate of a node that was removed."""
        if self.services.bare_node(node) is None:
            self.coordinates.forget(node)
            for session_id in self.sessions.on_node(node):
                self._end_session(session_id, index, stamp)
