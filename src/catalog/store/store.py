"""`ReplicatedStore`, which applies log entries to the tables and runs queries.

One entry goes through these steps:

1. It is decoded. A server that does not know the command stops; see `catalog.store.versions`.
2. The command changes tables, which note each change in the undo log.
3. The triggers of these changes run, and may change further tables.
4. If the command or a trigger raised `Refuse`, the undo log is played backwards.
5. The tables that changed update their indexes, and the readers of their topics are notified.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextvars import Context
from functools import partial
from itertools import chain
from logging import ERROR
from traceback import format_tb
from typing import TYPE_CHECKING, Any, Final, TypeAlias, TypeVar

from catalog.errors import ProtocolError
from catalog.log import log_event
from catalog.rpc.codec import COMMAND_BYTES_MAX, Encoded, dumps, schema_of, unstructure
from catalog.rpc.converters import is_ours
from catalog.rpc.needs import UNRESTRICTED
from catalog.store.command import Applied, Command, Refusal, Refuse, Refused, tag_of
from catalog.store.content import BaseTable, Content, Contents, Edit, Store, net_changes
from catalog.store.leases import require_holder
from catalog.store.query import Query, request_for
from catalog.store.restore import PENDING_RESTORE
from catalog.store.schema import Declarations, FeatureSet, check_result
from catalog.store.snapshot import (
    HEAD_SUFFIX,
    Image,
    Summary,
    changed_key,
    image_reader,
    snapshot_chunks,
    types_of,
)
from catalog.store.topics import WHOLE_STORE, Topic
from catalog.store.transactions import Compound, parts_of
from catalog.store.versions import active_of, describe, higher, unsupported
from catalog.store.write import CommandFormat, TooNew
from quorum import MachineTooOld
from quorum.machine.command_code import UnreadableCall
from quorum.machine.local_errors import raise_if_local
from quorum.objects.active_schema import (
    UNTIL_ALL,
    ActiveSchema,
    needed_by_data,
    result_key,
    stopped_by_data,
    stored_key,
)
from quorum.objects.other_releases import OtherReleases
from quorum.objects.translation import Untranslatable

if TYPE_CHECKING:
    from quorum.core.messages import Entries


T = TypeVar("T")

Found: TypeAlias = tuple[T, int, tuple[Topic, ...]]
"""The result of a query, its index, and the topics whose changes can change it."""

TRIGGER_DEPTH_MAX: Final = 32  # part of the replicated behaviour: it must not change
"""Triggers may cause further triggers up to this depth. A cycle would never end."""
TRACEBACKS_MAX: Final = 256
FRAMES_MAX: Final = 30
"""How many tracebacks a server keeps for the senders of commands, and the frames in each."""
DIGEST_INLINE_BYTES_MAX: Final = 32 * 1024
"""Up to this many bytes of a digest are encoded in the event loop, and the rest in a thread."""


class ReplicatedStore(Store):
    """The store of some features, which Raft replicates as a `StoreMachine`.

    Raises:
        ConfigError: two tables or two commands have the same name.

    """

    def __init__(self, features: Sequence[Declarations]) -> None:
        self.schema = schema = FeatureSet(features)
        super().__init__(schema.tables, schema.supported, schema.owners)
        self.decoded: dict[bytes, Command[Any]] = {}
        """The commands that this server is proposing, by payload, so that it decodes each only
        once.
        """
        self.last_commands: list[tuple[Command[Any], ActiveSchema | None]] = []
        """The commands of the last call of `apply`, each with the schemas that were active."""
        self.tracebacks: dict[int, str] = {}
        """The frames of the last failed commands, by index. They differ between servers, so they
        are no part of an outcome. They lack the exception's text, which may contain secrets."""
        self._changed: dict[Topic, None] = {}
        self._set_contents({table: table.create(self, table) for table in self.tables.values()})
        results = {result_key(tag): kind.RESULT for tag, kind in schema.commands.items()}
        kinds = {**schema.commands, **results, **types_of(self._contents.values())}
        self.schemas = {key: schema_of(kinds[key]) for key in sorted(kinds)}
        self.other_releases = OtherReleases(
            {tag: self.schemas[tag] for tag in sorted(schema.commands)}
        )
        self._set_schemas(b"")
        self._set_versions({})

    # Queries.

    def find(self, query: Query[T], *, check: bool = True) -> Found[T]:
        """Run a query, and note what it reads. Without `check`, call `check_result` yourself."""
        query = request_for(query)
        reads = self.reads = {}
        self.caller = query.caller
        try:
            value = query.run(self)
            if check and value is not None:
                check_result(query, value)
            return value, max(reads.values()) if reads else 0, tuple(reads)
        except Refuse as refusal:
            raise Refused(Applied(self.applied, refusal.code, refusal.detail)) from None
        finally:
            self.reads, self.caller = None, UNRESTRICTED

    # Commands.

    def command_of(self, entry: Encoded) -> Command[Any]:
        """Return the command of a `Write`.

        Raises:
            Refused: this release lacks the command, or something in it.
            ProtocolError: it is invalid, or not one that clients may send.

        """
        command: Command[Any] | None = entry.value
        if command is None or not self.schema.is_public(command):
            command = entry.value = self._decode_request(entry.data)
            if not self.schema.is_public(command):
                raise ProtocolError("only servers may write this command")
        return command

    def apply(self, entries: Entries) -> Sequence[Applied]:
        """Apply log entries, and return the outcome of each.

        Raises:
            MachineTooOld: this server does not know a command, or a version of a feature.

        """
        outcomes, self.last_commands = [], []
        rows = zip(entries.terms, entries.stamps, entries.payloads, strict=True)
        self._writable = True
        try:
            for index, (term, stamp, payload) in enumerate(rows, entries.first):
                context = Context()  # a change of `decimal`'s precision must not outlast its entry
                command = context.run(self._decode, payload, index)
                self.last_commands.append((command, self.active))
                self.commands = parts_of(command)
                self.applied, self.term = index, term
                self.clock = max(self.clock, stamp + self.clock_lead)
                outcomes.append(context.run(self._apply, command))
        finally:
            self._writable, self.commands = False, ()
        changed, self._changed = self._changed, {}
        self._watchers.notify(changed)
        return outcomes

    def run(self, command: Command[Any]) -> Applied:
        """Carry out a command of any kind. Outside a log entry, it may only read."""
        return command.run(self) if isinstance(command, Compound) else self.attempt(command)

    def attempt(self, command: Command[Any]) -> Applied:
        """Carry out a single command with its triggers. If it is refused, undo its changes."""
        start = len(self._undo_log)
        try:
            value = command.apply(self)
            if value is not None:
                check_result(command, value)
            self._run_triggers(start)
        except Refuse as refusal:
            self.undo(start)
            return Applied(self.applied, refusal.code, refusal.detail)
        return Applied(self.applied, value=value)

    def undo(self, start: int = 0) -> None:
        """Undo the current entry, except for its first `start` changes."""
        while len(self._undo_log) > start:
            content, key, old, new = self._undo_log.pop()
            content.undo(key, old, new)

    def _decode_request(self, payload: bytes) -> Command[Any]:
        try:
            return self.schema.decode(payload, validate=True)
        except TooNew as error:
            why = str(error)
        except ProtocolError as error:
            if not isinstance(error.__cause__, Untranslatable):
                raise
            why = f"{error.__cause__} is unknown to the leader, which runs another release"
        raise Refused(Applied(self.applied, Refusal.TOO_NEW, f"{why}; {UNTIL_ALL}"))

    def _decode(self, payload: bytes, index: int) -> Command[Any]:
        if self.decoded and (command := self.decoded.pop(payload, None)) is not None:
            return command
        try:
            return self.schema.decode(payload, active=self.active)
        except ProtocolError as error:
            raise_if_local(error)
            why = f"this release cannot read log entry {index}"
            if isinstance(error.__cause__, Untranslatable):
                why = needed_by_data(error.__cause__.without_values(), f"log entry {index}")
            elif isinstance(error, TooNew):  # the text of other errors may quote the command
                why += f", because {error}"
            raise UnreadableCall.because(why) from None

    def _apply(self, command: Command[Any]) -> Applied:
        try:
            outcome = self.run(command)
            edits = self._run_commit_triggers()
        except Exception as error:  # noqa: BLE001 - it is logged with its traceback
            # An error such as `MemoryError` stops this server, because the others may have applied
            # the entry.
            raise_if_local(error)
            # Any other error occurs on every replica, and again after each restart. Stopping would
            # end the whole cluster, so only the command fails.
            name = type(command).__name__
            text = "the command %(command)s in entry %(index)d failed, and was undone"
            log_event(
                ERROR, "command_failed", text, command=name, index=self.applied, exc_info=True
            )
            self.undo()
            self.tracebacks[self.applied] = "".join(format_tb(error.__traceback__, -FRAMES_MAX))
            if len(self.tracebacks) > TRACEBACKS_MAX:
                del self.tracebacks[next(iter(self.tracebacks))]
            text = (
                f"the command {name} in entry {self.applied} raised {type(error).__name__}: the "
                f"log of each server has the traceback"
            )
            outcome, edits = Applied(self.applied, Refusal.FAILED, text), {}
        self._commit(edits)
        return outcome

    def _run_triggers(self, start: int) -> None:
        """Run the triggers of the changes from `start` on, then those of their own changes."""
        for _ in range(TRIGGER_DEPTH_MAX):
            changes = self._undo_log[start:]
            if not changes:
                return
            start += len(changes)
            for content, _key, old, new in changes:
                for trigger in self._change_triggers.get(content.table, ()):
                    if old is not new:
                        trigger(self, old, new)
        raise RuntimeError(f"triggers caused each other {TRIGGER_DEPTH_MAX} times")

    def _run_commit_triggers(self) -> dict[Content[Any], list[Edit]]:
        """Run the triggers at the end of an entry; return all its changes by table."""
        edits: dict[Content[Any], list[Edit]] = {}
        start = self._collect(edits, 0)
        for table, trigger in self._commit_triggers:
            if found := edits.get(self._contents[table]):
                pairs = net_changes(found).values()
                trigger(self, [pair for pair in pairs if pair[0] is not pair[1]])
        if len(self._undo_log) > start:
            self._run_triggers(start)
            self._collect(edits, start)
        return edits

    def _collect(self, edits: dict[Content[Any], list[Edit]], start: int) -> int:
        """Add the changes from `start` on to `edits`; return the length of the undo log."""
        for content, key, old, new in self._undo_log[start:]:
            edits.setdefault(content, []).append((key, old, new))
        return len(self._undo_log)

    def _commit(self, edits: Mapping[Content[Any], Sequence[Edit]]) -> None:
        self._undo_log.clear()
        for content, changes in edits.items():
            content.index, name = self.applied, content.table.name
            self._changed[name, "", ""] = None
            for index, value in content.commit(changes):
                self._changed[name, index, value] = None
        for content in self._expiring:
            content.expire()

    # Releases.

    @property
    def is_active(self) -> bool:
        """True if the cluster uses the versions and the schemas of this release."""
        if self.active is None or not self.active.is_current:
            return False
        return not higher(self.supported, self.recorded_versions)

    @property
    def drops_data(self) -> bool:
        """True if this release declares a stored field as dropped, or lacks a recorded table."""
        if self.active is None or self.active.is_own:
            return False
        return self.active.drops_values or self._lacks_table

    def entry_of(self, command: Command[Any], payload: bytes) -> bytes:
        """Return a decoded request as a log entry that all servers can apply.

        Raises:
            TooNew: it uses something that the recorded schemas lack, or those of a member.

        """
        if self.active is None:
            raise TooNew("the cluster has not recorded its release yet")
        if not (self.active.is_own and all(map(is_ours, map(type, parts_of(command))))):
            payload = dumps(command, CommandFormat({}, self.active), bytes_max=COMMAND_BYTES_MAX)
        for part in parts_of(command) if self.other_releases else ():
            if refusal := self.other_releases.refusal(tag_of(type(part)), unstructure(part)):
                raise TooNew(refusal)
        return payload

    def raise_versions(self, versions: Mapping[str, int], schemas: bytes) -> None:
        """See `Store.raise_versions`."""
        if missing := unsupported(versions, self.supported):
            why = f"from entry {self.applied} on the cluster uses {describe(missing)}"
            raise MachineTooOld(_stopped(why))
        if self.active is not None:
            self._changed[WHOLE_STORE] = None
        if active := active_of(schemas, self.schemas):
            if why := changed_key(self.tables.values(), active):
                raise stopped_by_data(why)
            active.check_follows(self.active)
            self._set_schemas(schemas)
        self._set_versions({**self.recorded_versions, **higher(versions, self.recorded_versions)})

    def _set_schemas(self, recorded: bytes) -> None:
        self._recorded_schemas, self.active = recorded, active_of(recorded, self.schemas)
        unknown = self.active.recorded.keys() - self.schemas.keys() if self.active else ()
        self._lacks_table = any(key.endswith(HEAD_SUFFIX) for key in unknown)

    def _set_versions(self, recorded: Mapping[str, int]) -> None:
        self.recorded_versions = dict(sorted(recorded.items()))
        """The versions that the log has recorded."""
        self.versions = self.recorded_versions or dict.fromkeys(self.supported, 1)
        self._change_triggers: dict[BaseTable[Any, Any], list[Callable[..., None]]] = {}
        self._commit_triggers: list[tuple[BaseTable[Any, Any], Callable[..., None]]] = []
        # Sort by name, so that it does not matter in which order a server lists its features.
        for _, table in sorted(self.tables.items()):
            is_recorded = self.active is None or stored_key(table.name) in self.active
            if is_recorded and self.version(self.feature_of(table)):
                if table.holders is not None:
                    rule = partial(require_holder, table)
                    self._change_triggers.setdefault(table, []).append(rule)
                for other, trigger in table.change_triggers:
                    self._change_triggers.setdefault(other, []).append(trigger)
                for other, trigger in table.commit_triggers:
                    if other in self._contents:
                        self._commit_triggers.append((other, trigger))

    # Snapshots.

    def snapshot(self) -> Iterator[bytes]:
        """Return the state in chunks that are encoded when they are read.

        Only references are collected now; the values that they refer to never change.
        """
        return snapshot_chunks(self._summary(), self.active, self._contents.values())

    def backup(self) -> Iterator[bytes]:
        """Return a `snapshot` without the chunks of a restore that is under way."""
        kept = (one for one in self._contents.values() if one.table is not PENDING_RESTORE)
        return snapshot_chunks(self._summary(), self.active, kept)

    def state_digest(self) -> bytes | Iterator[bytes]:
        """Encode the state for a comparison; a large one in a thread, like a snapshot."""
        chunks = snapshot_chunks(
            self._summary(), self.active, self._contents.values(), compared=True
        )
        begun = bytearray()
        for chunk in chunks:
            begun += chunk
            if len(begun) > DIGEST_INLINE_BYTES_MAX:
                return chain([bytes(begun)], chunks)
        return bytes(begun)

    def restore(self, snapshot: bytes) -> None:
        """Replace the state by that of a snapshot; subscribers start again.

        Raises:
            ProtocolError: the snapshot is damaged, or not supported; nothing changed.

        """
        self.restore_chunks(iter((snapshot,)))()

    def restore_chunks(self, chunks: Iterator[bytes]) -> Callable[[], None]:
        """Read a snapshot, in any thread; return a function that replaces the state by it.

        Raises:
            ProtocolError: as `restore`.

        """
        reader = image_reader(self, self.supported)
        for chunk in chunks:
            reader.feed(chunk)
        return partial(self._install, reader.finish())

    def replace_all(self, restored: Contents, clock: int) -> None:
        """See `Store.replace_all`."""
        self.replaced_at = self.applied
        leap = max(0, clock - self.clock)
        self.clock, self.clock_lead = self.clock + leap, self.clock_lead + leap
        contents, shift_ms = dict(self._contents), self.clock - clock
        for table, content in restored.items():
            if content.index or contents[table].index:
                contents[table] = content.rebase(contents[table], shift_ms)
                contents[table].index = self.applied
        self._undo_log.clear()
        self._install(Image(self._summary(), contents))

    def after_recovery(self, index: int, stamp: int) -> None:
        """Continue after a recovery. All rows count as changed, so subscribers start again."""
        self.applied, self.clock = index, max(self.clock, stamp + self.clock_lead)
        self._writable = True
        try:
            self.replace_all(self._contents, self.clock)
        finally:
            self._writable = False

    def _summary(self) -> Summary:
        return Summary(
            self.applied,
            self.clock,
            self.recorded_versions,
            self.clock_lead,
            self._recorded_schemas,
        )

    def _install(self, image: Image) -> None:
        self.applied, self.clock = image.summary.applied, image.summary.clock
        self.clock_lead = image.summary.clock_lead
        self._set_contents(image.contents)
        self._set_schemas(image.summary.schemas)
        self._set_versions(image.summary.versions)
        self.restored += 1
        self._watchers.notify_all()

    def _set_contents(self, contents: Contents) -> None:
        self._contents = contents
        self._expiring = [
            one for one in contents.values() if type(one).expire is not Content.expire
        ]


def _stopped(why: str) -> str:
    return (
        f"this server stops, because {why}; its data is intact: restart it with the release and "
        f"the features that the other servers have"
    )
