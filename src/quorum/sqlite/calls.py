"""Calls the methods of a `Database`: commands in savepoints, migrations, and queries on readers.

Cluster time is no date. So the server that proposes a call puts its clock in front of it, and the
latest of these times is the command's `CURRENT_TIMESTAMP` on all servers. Only the leader sets it
back, if a wrong clock has moved it into the future.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from logging import WARNING
from math import inf
from random import Random
from time import time_ns
from typing import Any, Final, TypeVar

import trio
from attrs import frozen

from quorum.calls.retry import retry
from quorum.core.messages import Index
from quorum.errors import ConfigError, MachineFailed, MachineTooOld, QuorumError, Unavailable
from quorum.log import log_event
from quorum.machine.session_requests import HEADER_BYTES, MAGIC, Request, parse
from quorum.machine.state_machine import Failed
from quorum.objects.commands import CommandMethod, Path
from quorum.objects.object_graph import field_names
from quorum.objects.replicated_object import Replicated
from quorum.replica.replica import Replica
from quorum.sqlite.builds import GUIDE, Builds, own_build, own_extensions
from quorum.sqlite.connection import STEPS_MAX
from quorum.sqlite.files import Files

S = TypeVar("S")
R = TypeVar("R")

CLOCK_SKEW_MS: Final = 60_000
"""If the time of commands is further ahead of the leader's clock, then a clock was wrong."""

MIGRATION_STEPS_PER_BYTE: Final = 20
"""The steps that a migration's statement may take beyond `STEPS_MAX`, for each byte of the file."""

ANNOUNCE_SECONDS: Final = 0.5
"""How often a server looks whether to announce its build, drop its log, or correct the time."""

_DATED: Final = struct.Struct(">cQ")
_DATED_MARK: Final = b"\x1b"
"""The first byte of a call that begins with a Unix time in milliseconds, of at most 48 bits."""

_OWN_COMMANDS: Final = ("_quorum_pause", "_quorum_announce", "_quorum_tick", "")
_OWN_NAMES: Final = tuple(bytes([0x60 + len(name)]) + name.encode() for name in _OWN_COMMANDS)
"""The names, in CBOR, of the commands that run no SQL. The empty one records the schema."""


def bound(state: S, **attributes: object) -> S:
    """Return a new object of this one's class, with these attributes."""
    other = object.__new__(type(state))
    vars(other).update(attributes)
    return other


@frozen
class _NoFields:
    """The state that a `Database` has in memory."""


class MustBeAlone(Exception):
    """The last entry must be repeated alone (see `quorum.sqlite.writer`)."""


class Calls(Replicated[Any]):
    """The part of a `DatabaseMachine` that runs the application's code."""

    files: Files
    reads_concurrently = True

    def __init__(self, state: Any, call_bytes_max: float) -> None:
        super().__init__(state, call_bytes_max=call_bytes_max - _DATED.size)
        self.builds, self.build = Builds(), own_build() + own_extensions(state.prepare_connection)
        self.index: Index = 0
        self.time = 0
        """The index of the last call, and its Unix time in milliseconds."""
        self.is_alone = False
        """True while an entry has a transaction and a new connection for itself."""
        self._rolled_back: tuple[int, Any] | None = None
        """The position and failure of a call that has ended the transaction of its entry. That has
        undone the calls before it, so they are repeated. Those after it are left out, and their
        callers send them again: else each further rollback would repeat the whole entry."""

    def _fields_of(self, state: object) -> object:
        kind: Any = type(state)
        if field_names(kind):
            raise ConfigError(f"{kind.__name__} has fields, which would not be saved: use tables")
        return _NoFields()

    def look(self, question: Callable[[Any], R]) -> R:
        """Call a query with a connection of its own. While writes are paused, any build may."""
        if not self.builds.is_paused and (obstacle := self._obstacle):
            raise Unavailable(f"{obstacle}: ask another server, or {GUIDE}")
        with self.files.reading() as reader:
            return question(bound(self.state, db=reader.handle))

    # Commands.

    def bind_writer(self) -> None:
        """Give the object the writer's present handle as `db`."""
        self.state = bound(self.state, db=self.files.writer.handle, _calls=self)

    def encode_call(
        self, path: Path, command: CommandMethod, args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> bytes:
        """Encode a call with the present time."""
        call = super().encode_call(path, command, args, kwargs)
        return _DATED.pack(_DATED_MARK, time_ns() // 1_000_000) + call

    def _apply_entry(self, payload: bytes, index: Index, stamp: int) -> Any:
        result = super()._apply_entry(payload, index, stamp)
        self._rolled_back = None
        return result

    def _apply(self, payload: bytes, index: Index, stamp: int, position: int) -> Any:
        if self._rolled_back and position >= self._rolled_back[0]:
            return self._rolled_back[1] if position == self._rolled_back[0] else None
        time, call = _split(payload)
        self.time, self.index = max(self.time, time), index
        if _is_own(call):
            return super()._apply(call, index, stamp, position)
        self._check_build(f"entry {index}")
        self.builds = self.builds.used()
        writer = self.files.writer
        self.files.begin()
        writer.begin_command(f"entry {index} {stamp} {position}", self.time, alone=self.is_alone)
        self.bind_writer()
        result = super()._apply(call, index, stamp, position)
        problem = writer.end_command(keep=not isinstance(result, Failed))
        if writer.must_be_in_memory or (writer.must_be_alone and not self.is_alone):
            raise MustBeAlone
        if problem and not isinstance(result, Failed):
            result = Failed(f"NotSupportedError: {problem}")
        if position and not writer.in_transaction:
            self._rolled_back = position, result
            raise MustBeAlone
        return result

    # Migrations.

    def upgrade(self, version: int) -> None:
        """See `StateMachine.upgrade`. A restart passes through the versions that the file had."""
        if version > self.active:
            super().upgrade(version)

    def migrate(self, version: int) -> None:
        """Follow SQLite's procedure for changing tables; foreign keys must be switched off."""
        self._check_build(f"the switch to version {version}")
        self._migrate_within(version, inf)  # its rehearsal has ended, so it ends too

    def _rehearse(self, version: int) -> None:
        writer = self.files.writer
        self.files.begin(foreign_keys=False)
        try:
            ((size,),) = writer.run(
                "SELECT page_count * page_size FROM pragma_page_count, pragma_page_size"
            )
            for each in range(self.active + 1, version + 1):
                self._migrate_within(each, STEPS_MAX + MIGRATION_STEPS_PER_BYTE * size)
        finally:
            if not isinstance(writer.fault, MachineFailed):
                writer.fault = None  # nothing depends on a rehearsal, so a full disk stops nothing
            writer.reset_pragmas()
            writer.roll_back()

    def _migrate_within(self, version: int, steps_max: float) -> None:
        if any(due == version for due, _, _ in self.migrations):
            with self.files.writer.migrating(f"version {version}", self.time, steps_max):
                self.bind_writer()
                self._migrate(self.state, version)

    # The build of SQLite (see `quorum.sqlite.builds`).

    @property
    def _obstacle(self) -> str:
        return self.builds.obstacle(self.build)

    def _check_build(self, what: str) -> None:
        if self.builds.active not in ("", self.build):
            raise MachineTooOld(
                f"{what} needs SQLite {self.builds.active}, and this server has {self.build}, "
                f"which could give other results. It stops, and its data is intact: start it with "
                f"the cluster's build. To change that, {GUIDE}"
            )

    def attach(self, replica: Replica[Any], start: Callable[..., None]) -> None:
        """See `Replicated.attach`."""
        replica.server.before_proposal = self._before_proposal
        replica.server.before_upgrade = partial(self._before_upgrade, replica)
        start(self._announce, replica)
        start(self._drop_old_entries, replica)
        start(self._correct_time, replica)

    def _before_proposal(self, request: bytes) -> None:
        if obstacle := self._obstacle:
            if request.startswith(MAGIC):
                if parse(request)[0] is not Request.COMMAND:
                    return
                request = request[HEADER_BYTES:]
            if not _is_own(_split(request)[1]):
                raise Unavailable(f"{obstacle}; nothing was written: {GUIDE}")

    async def _before_upgrade(self, replica: Replica[Any]) -> None:
        """Give the migrations a time, and refuse them if servers are changing their builds."""
        await replica.do(type(self.state)._quorum_tick)  # noqa: SLF001 - ours
        if self.builds.active and (obstacle := self._obstacle):
            raise Unavailable(f"{obstacle}; nothing was changed: {GUIDE}")

    async def _announce(self, replica: Replica[Any]) -> None:
        """Announce our build until it is active, whenever the voters or a pause require it."""
        server, announced_to = replica.server, None
        announce = type(self.state)._quorum_announce  # noqa: SLF001 - ours
        while True:
            with suppress(QuorumError):
                await retry(server.read_barrier, random=Random(server.id), writes=False)
                known = self.builds.announcements.get(server.id)
                if not self._obstacle and known in (None, self.build):
                    return
                voters = list(server.statistics().members.voters)
                is_forgotten = known is None and self.build != self.builds.active
                if voters != announced_to or (is_forgotten and server.id in voters):
                    await replica.do(announce, server.id, self.build, voters)
                    announced_to = voters
                    if not self._obstacle:
                        return
                    self._warn_of_other_build()
            await trio.sleep(ANNOUNCE_SECONDS)

    def _warn_of_other_build(self) -> None:
        if not self.builds.is_paused:
            text = "%(obstacle)s. It refuses calls, and stops at the next command: " + GUIDE
            log_event(WARNING, "sqlite_differs", text, obstacle=self._obstacle)

    async def _drop_old_entries(self, replica: Replica[Any]) -> None:
        """Compact the log while it has commands that only an earlier build may apply."""
        while True:
            await trio.sleep(ANNOUNCE_SECONDS)
            if self.builds.since and replica.server.statistics().first_index < self.builds.since:
                with suppress(QuorumError):
                    await replica.server.take_snapshot(keep_tail=False)

    # The time.

    async def _correct_time(self, replica: Replica[Any]) -> None:
        """As the leader, set the time back if it is far ahead. Else it would stand still."""
        tick = type(self.state)._quorum_tick  # noqa: SLF001 - ours
        while True:
            await trio.sleep(ANNOUNCE_SECONDS)
            now = time_ns() // 1_000_000
            if replica.server.is_leader and self.time - now > CLOCK_SKEW_MS:
                text = "CURRENT_TIMESTAMP goes back by %(seconds)d s: check all clocks"
                log_event(WARNING, "sqlite_time", text, seconds=(self.time - now) // 1000)
                with suppress(QuorumError):
                    await replica.do(tick, back_to=now)


def _split(payload: bytes) -> tuple[int, bytes]:
    """Return the time of a command and its call. One from `quorum.encode` has the time 0."""
    if payload.startswith(_DATED_MARK + bytes(2)) and len(payload) > _DATED.size:
        return _DATED.unpack_from(payload)[1], payload[_DATED.size :]
    return 0, payload


def _is_own(call: bytes) -> bool:
    return call.startswith(_OWN_NAMES, 1)
