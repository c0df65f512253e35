"""The table of sessions.

A session ends when it is destroyed (by its owner, or by the leader after its TTL), when its node is
deregistered, and when one of its checks becomes critical or is deregistered.
`catalog.features.kv.locks` then releases its keys.
"""

from __future__ import annotations

from attrs import Factory, define

from catalog.features.sessions.values import Session
from catalog.state.rows import Groups, Indexes, Rows, written
from catalog.store.snapshot import SessionsImage
from catalog.values.results import Reason, Refusal


@define
class SessionTable:
    """Sessions by ID, by node, and by the checks on which they depend."""

    index: int = 0
    """Index of the last creation or end of a session."""
    _rows: Rows[str, Session] = Factory(Rows)
    _by_node: Groups[str] = Factory(Groups)
    _by_check: Groups[tuple[str, str]] = Factory(Groups)
    """The sessions by node and check ID."""
    _indexes: Indexes = Factory(Indexes)
    """The index of each node's sessions."""

    def get(self, session_id: str) -> Session | None:
        """Return a session, or `None`."""
        return self._rows.get(session_id)

    def create(self, session: Session, index: int) -> Reason | None:
        """Add a session."""
        if session.id in self._rows:
            return Refusal.ID_TAKEN, (
                f"session {session.id!r} already exists; nothing changed: choose another ID at "
                f"random"
            )
        session = written(session, None, index)
        self._rows.set(session.id, session)
        self._link(session)
        return None

    def remove(self, session_id: str) -> Session | None:
        """Remove a session and return it; `None` if it does not exist."""
        if session := self._rows.delete(session_id):
            self._by_node.discard(session.node, session_id)
            for check_id in session.checks:
                self._by_check.discard((session.node, check_id), session_id)
        return session

    def on_node(self, node: str) -> tuple[str, ...]:
        """Return the IDs of a node's sessions, sorted."""
        return self._by_node.of(node)

    def on_check(self, node: str, check_id: str) -> tuple[str, ...]:
        """Return the IDs of the sessions that depend on a check, sorted."""
        return self._by_check.of((node, check_id))

    def sessions(self, node: str = "") -> tuple[Session, ...]:
        """Return all sessions, or those of a node, sorted by ID."""
        ids = self.on_node(node) if node else sorted(self._rows)
        return tuple(filter(None, map(self._rows.get, ids)))

    def node_index(self, node: str) -> int:
        """Return the index of the last creation or end of a session of this node."""
        return self._indexes.of(node)

    def session_index(self, session_id: str) -> int:
        """Return the index of a session; of an unknown one, that of the last end of any."""
        session = self._rows.get(session_id)
        return self._indexes.extinction if session is None else session.modify_index

    def commit(self, index: int) -> list[Session]:
        """Commit the current entry; return the sessions that it created or ended."""
        before = self._rows.commit()
        if not before:
            return []
        touched = []
        for session_id, old in before.items():
            new = self._rows.get(session_id)
            if old is not None:
                self._indexes.end(old.node, index)
                touched.append(old)
            if new is not None:
                touched.append(new)
        for session in touched:
            if session.node in self._by_node:
                self._indexes.move(session.node, index)
        self.index = index if touched else self.index
        return touched

    def rollback(self) -> None:
        """Undo the current entry."""
        if self._rows.touched:
            self._rows.rollback()
            self._by_node.clear()
            self._by_check.clear()
            for session in self._rows.values():
                self._link(session)

    def image(self) -> SessionsImage:
        """Return the content of this table in canonical order."""
        return SessionsImage(
            self.sessions(), self.index, self._indexes.image(), self._indexes.extinction
        )

    @classmethod
    def from_image(cls, image: SessionsImage) -> SessionTable:
        """Return the table with this content."""
        rows = Rows({session.id: session for session in image.sessions})
        table = cls(image.index, rows, indexes=Indexes(image.extinction_index, dict(image.indexes)))
        for session in image.sessions:
            table._link(session)
        return table

    def _link(self, session: Session) -> None:
        self._by_node.add(session.node, session.id)
        for check_id in session.checks:
            self._by_check.add((session.node, check_id), session.id)
