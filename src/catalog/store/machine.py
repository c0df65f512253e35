"""Presents a `ReplicatedStore` to Raft as a state machine."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextvars import Context
from typing import Any, Final

from catalog.errors import ProtocolError
from catalog.rpc.codec import MESSAGE_BYTES_MAX, dumps
from catalog.store.command import Applied, Command
from catalog.store.restore import PENDING_RESTORE
from catalog.store.snapshot import HEADER
from catalog.store.store import ReplicatedStore
from catalog.store.table import Table
from catalog.store.transactions import parts_of
from catalog.store.versions import RaiseVersions
from catalog.store.write import AppliedFormat
from quorum import Entries, Sessions, StateMachine
from quorum.machine.code_identity import identity_of, is_own
from quorum.machine.command_code import CommandCode
from quorum.machine.local_errors import raise_if_local
from quorum.machine.state_machine import WithoutResult
from quorum.objects.active_schema import ActiveSchema, release_of, stopped_by_data

WINDOW_MAX: Final = 1024  # part of the replicated behaviour: it must not change
"""The number of commands that one agent or client may have under way; further ones wait."""


def machine_of(db: ReplicatedStore) -> StateMachine:
    """Return the state machine of a server: the store, with the sessions of its writers."""
    # 16 more bytes leave room for the header of a CBOR value.
    result_bytes_max = MESSAGE_BYTES_MAX + 16
    return Sessions(StoreMachine(db), window_max=WINDOW_MAX, result_bytes_max=result_bytes_max)


def _encoded(
    command: Command[Any], active: ActiveSchema | None, outcome: Applied
) -> bytes | WithoutResult:
    try:
        return dumps(outcome, AppliedFormat(command, active))
    except Exception as error:  # noqa: BLE001 - the classes of a result are the user's code
        raise_if_local(error)
        return WithoutResult(
            f"the result of {type(command).__name__} in entry {outcome.index} cannot be sent: "
            f"{error}"
        )


class StoreMachine(StateMachine):
    """The state machine of a `ReplicatedStore`.

    `ReplicatedStore` does not inherit from `StateMachine` itself, for two reasons. It has one
    version for each feature, where a state machine has only one. And commands get the store as
    `db`, and should not see the options of a state machine.
    """

    def __init__(self, db: ReplicatedStore) -> None:
        self._db = db
        self.release = release_of(db.schemas, sorted(db.supported.items()))

    @property
    def digest_format(self) -> bytes:
        """Servers compare their states only if this is equal.

        It is normally the same in all releases. A release that drops data on purpose has another
        state than the previous one, so it gets a format of its own.
        """
        return HEADER + b"%d" % self.release if self._db.drops_data else HEADER

    @property
    def command_code(self) -> CommandCode:
        """The application's commands, triggers and classes of rows."""
        schema = self._db.schema
        tables = schema.tables.values()
        triggers = [one for it in tables for _, one in (*it.change_triggers, *it.commit_triggers)]
        rows = [table.row for table in tables if isinstance(table, Table)]
        identity = identity_of([*schema.commands.values(), *triggers, *rows])
        return CommandCode(
            identity,
            self._calls_own_code,
            has_triggers=any(map(is_own, triggers)),
            schemas=self._db.other_releases.pack_own(),
            on_member_schemas=self._db.other_releases.update,
        )

    def _calls_own_code(self, payload: bytes) -> bool:
        schema = self._db.schema
        try:
            kinds = set(map(type, parts_of(schema.decode(payload, active=self._db.active))))
        except ProtocolError:
            return True
        # The kernel's commands have no owner, and work on any feature's tables.
        return any(is_own(kind) or kind not in schema.owners for kind in kinds - {RaiseVersions})

    def apply(self, entries: Entries) -> Sequence[int | bytes | WithoutResult]:
        """Apply entries, and return their outcomes in the encoding in which sessions keep them.

        Most commands succeed and return nothing. Their outcome is just the index of their entry.
        """
        outcomes = self._db.apply(entries)
        pairs = zip(self._db.last_commands, outcomes, strict=True)
        return [
            outcome.index
            if outcome.refusal is None and outcome.value is None and not outcome.parts
            else Context().run(_encoded, *entry, outcome)
            for entry, outcome in pairs
        ]

    def snapshot(self) -> Iterator[bytes]:
        """See `ReplicatedStore.snapshot`."""
        return self._db.snapshot()

    def restore(self, snapshot: bytes) -> None:
        """See `ReplicatedStore.restore`."""
        self._db.restore(snapshot)

    def restore_chunks(self, chunks: Iterator[bytes]) -> Callable[[], None]:
        """See `ReplicatedStore.restore_chunks`; raise `MachineTooOld` if it needs other code."""
        try:
            return Context().run(self._db.restore_chunks, chunks)
        except ProtocolError as error:
            raise_if_local(error)
            raise stopped_by_data(f"this release cannot read the stored tables: {error}") from error

    def is_loading(self) -> bool:
        """Return true while the chunks of a backup arrive."""
        return bool(self._db[PENDING_RESTORE].chunks)

    def state_digest(self) -> bytes | Iterator[bytes]:
        """See `ReplicatedStore.state_digest`."""
        return self._db.state_digest()

    def after_recovery(self, index: int, stamp: int) -> None:
        """See `ReplicatedStore.after_recovery`."""
        self._db.after_recovery(index, stamp)
