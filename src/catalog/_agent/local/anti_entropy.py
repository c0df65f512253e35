"""Anti-entropy: keeps the catalog in sync with this agent's services and checks.

Changes are written immediately, and any that arrive during a write are batched into the next. A
periodic full sync (`catalog._agent.local.sync_interval`) repairs failed writes and outside changes.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable
from copy import copy
from logging import INFO, WARNING
from typing import Final

import trio

import quorum
from catalog._agent.local.difference import Stored, catalog_state_of, difference
from catalog._agent.local.group_commit import GroupCommit
from catalog._agent.local.owners import REREGISTER_SECONDS
from catalog._agent.local.registrations import NODE, LocalState
from catalog._agent.local.sync_interval import SyncInterval
from catalog._agent.local.writer import NodeWriter
from catalog._cluster.log import log_event
from catalog.errors import Denied, Overloaded, ProtocolError, QuorumError
from quorumkit._tasks.outage import Outage

REFUSALS: Final = (Denied, quorum.CommandFailed, ProtocolError, ValueError, TypeError)
"""The errors that reject one registration. The last three mean that it cannot even be sent."""


class AntiEntropy:
    """The task that writes an agent's registrations to the catalog."""

    def __init__(
        self,
        local: LocalState,
        writer: NodeWriter,
        interval: SyncInterval,
        *,
        may_reregister: Callable[[str], bool],
        on_accepted: Callable[[], None],
    ) -> None:
        self._local = local
        self._writer = writer
        self._interval = interval
        self._may_reregister = may_reregister
        """Tells whether a program may register a service again after the agent's restart."""
        self._on_accepted = on_accepted
        """Called when the catalog has accepted a definition that was made with a token."""

        # What the catalog has.
        self.index: int = 0
        """The log index at which the catalog has all changes that were written so far."""
        self._indexes: dict[str, int] = {}
        """The index of the last write of each registration."""
        self._catalog_keys: set[str] = set()
        """The keys of the registrations that the catalog may have."""
        self._errors: dict[str, Exception] = {}
        """Why the catalog does not have a registration, by its key."""

        # When to write.
        now = trio.current_time()
        self._startup_ends_at = now + REREGISTER_SECONDS
        """Until then, programs may still be registering their services again."""
        self._full_sync_at = now
        self._output_sync_at = now
        """The first full sync after this time also compares the outputs of checks."""
        self._is_full_sync_due = True
        self._compares_outputs = True
        self._writes = GroupCommit(self._sync)
        self._wakeup = trio.Event()
        self._outage = Outage()

    async def write(self, key: str) -> int:
        """Write a registration's current state to the catalog, and return the log index.

        Raise the catalog's refusal (see `REFUSALS`), or the error that prevented the write. The
        background task then retries the write, unless the caller undoes its change.
        """
        try:
            await self._writes.commit()
            if key in self._errors:
                raise self._errors[key]  # noqa: TRY301 - a refused write is retried, too
        except BaseException:
            self.write_soon()
            raise
        return self._indexes.get(key, self.index)

    def write_soon(self) -> None:
        """Start writing the changed registrations, without waiting for completion."""
        self._wakeup.set()

    def full_sync_soon(self) -> None:
        """Start a full sync after a short random delay, so that agents do not sync in lockstep."""
        soon = trio.current_time() + self._interval.after_server()
        self._full_sync_at = min(self._full_sync_at, soon)
        self._wakeup.set()

    async def run(self) -> None:
        """Write changes to the catalog, and run periodic full syncs, until cancelled."""
        while True:
            self._wakeup = trio.Event()
            await self._run_round(trio.current_time())
            with trio.move_on_at(self._full_sync_at):
                await self._wakeup.wait()

    async def _run_round(self, now: float) -> None:
        """Write what has changed, or run a full sync if one is scheduled."""
        is_full_sync = now >= self._full_sync_at
        if is_full_sync:
            self._is_full_sync_due = True
            self._compares_outputs = now >= self._output_sync_at
        try:
            await self._writes.commit()
            self._raise_if_overloaded()
        except QuorumError as error:
            self._log_failure(error, now)
            self._full_sync_at = trio.current_time() + self._interval.next_attempt()
            return
        if self._outage.ended():
            log_event(WARNING, "sync_goes_on", "changes on this node reach the catalog again")
        if is_full_sync:
            self._schedule_next_full_sync(now)

    def _log_failure(self, error: QuorumError, now: float) -> None:
        """Log a failed sync. During startup it is not an outage: the agent is still joining."""
        text = "changes on this node do not reach the catalog: %(error)s"
        if now < self._startup_ends_at:
            log_event(INFO, "sync_failed", text, error=str(error))
        elif self._outage.failed(type(error).__name__, now):
            log_event(WARNING, "sync_failed", text, error=str(error))

    def _schedule_next_full_sync(self, now: float) -> None:
        if self._compares_outputs:
            self._output_sync_at = now + self._interval.next_outputs()
        self._full_sync_at = now + self._interval.next_full()
        if now < self._startup_ends_at:
            # Sync again when startup ends, to remove the services that were not registered again.
            self._full_sync_at = min(self._full_sync_at, self._startup_ends_at)

    def _raise_if_overloaded(self) -> None:
        """Raise `Overloaded` if the servers shed any write, so that the next attempt backs off."""
        for error in self._errors.values():
            if isinstance(error, Overloaded):
                raise copy(error)

    async def _sync(self) -> None:
        """Write the registrations that have changed, or all that differ if a full sync is due."""
        local = self._local
        changed = local.changed
        local.changed = {}
        try:
            if self._is_full_sync_due:
                differing = await self._compare(changed)
                await self._write_all(differing)
                self._is_full_sync_due = False
            else:
                await self._write_all(changed)
        except BaseException:
            local.changed = changed | local.changed
            # The failed write may still be applied after a later one. A full sync repairs that.
            self._is_full_sync_due = True
            raise

    async def _compare(self, changed: Container[str]) -> list[str]:
        """Read the catalog, and return the keys of the registrations to write or to remove.

        The registrations that already agree are marked as in sync. A service that may still be
        registered again after a restart is not removed, unless its key is in `changed`.
        """
        local = self._local
        stored = await self._read_catalog()
        differing = difference(local, stored, outputs=self._compares_outputs)
        known_keys = local.registrations.keys() | self._errors.keys()
        for key in known_keys.difference(differing):
            has_changed_again = key in local.changed
            if not has_changed_again:
                self._mark_in_sync(key)
        # A removed service may still be in the catalog, but be hidden from the agent's token.
        removed = self._catalog_keys - local.registrations.keys()
        hidden = sorted(removed - stored.keys())
        self._catalog_keys |= stored.keys()
        candidates = differing + hidden
        return [key for key in candidates if key in changed or not self._is_awaited(key)]

    async def _read_catalog(self) -> dict[str, Stored]:
        """Return this node's registrations as the catalog has them."""
        reply = await self._writer.read()
        self.index = max(self.index, reply.index)
        node = self._local.node
        view = reply.value
        # The lookup ignores case, so it may find another agent's node.
        is_own_node = view is not None and view.node.name == node.name
        if not is_own_node:
            return {}
        return catalog_state_of(view, node.role)

    def _is_awaited(self, key: str) -> bool:
        """Return whether a missing service may still be registered again after a restart.

        Removing it in the meantime would end the sessions that depend on its checks.
        """
        is_starting = trio.current_time() < self._startup_ends_at
        is_missing = key not in self._local.registrations
        return is_starting and is_missing and self._may_reregister(key)

    async def _write_all(self, keys: Iterable[str]) -> None:
        """Write registrations concurrently, so that they share log entries.

        If the servers refuse a write or are overloaded, the error is stored in `_errors`. Any other
        error is raised once all writes have finished.
        """
        keys_to_write = [key for key in keys if self._concerns_catalog(key)]
        self._catalog_keys.update(keys_to_write)
        failures: list[QuorumError] = []

        async def write(key: str) -> None:
            try:
                await self._write_one(key)
            except Overloaded as error:  # the rest of the group may have been written
                self._errors[key] = error
                self._local.changed[key] = None  # retry it with the next write
            except QuorumError as error:
                failures.append(error)

        async with trio.open_nursery() as nursery:
            for key in keys_to_write:
                nursery.start_soon(write, key)
        if failures:
            raise failures[0]

    def _concerns_catalog(self, key: str) -> bool:
        """Return whether the catalog may have a registration, or should have it."""
        return key in self._catalog_keys or self._local.in_raft(key) is not None

    async def _write_one(self, key: str) -> None:
        """Write one registration. A refusal is stored in `_errors` instead of being raised."""
        self._indexes.pop(key, None)  # the answer may be lost although the write succeeds
        try:
            index = await self._writer.write(key)
        except REFUSALS as error:
            self._record_refusal(key, error)
            return
        self._indexes[key] = index
        self.index = max(self.index, index)
        self._errors.pop(key, None)
        has_changed_again = key in self._local.changed
        if not has_changed_again:
            self._mark_in_sync(key)

    def _record_refusal(self, key: str, error: Exception) -> None:
        """Store why a registration was refused. Log only the first of consecutive refusals."""
        was_refused = isinstance(self._errors.get(key), REFUSALS)
        if not was_refused:
            text = "%(key)r could not be written to the catalog: %(error)s"
            subject = "the node" if key == NODE else key
            log_event(WARNING, "sync_refused", text, key=subject, error=str(error))
        self._errors[key] = error

    def _mark_in_sync(self, key: str) -> None:
        """Note that the catalog has a registration's current state, and so has accepted it."""
        self._errors.pop(key, None)
        registration = self._local.in_raft(key)
        if registration is None:
            self._catalog_keys.discard(key)
            self._indexes.pop(key, None)
            return
        is_newly_accepted = key != NODE and not registration.source.accepted
        registration.accept()
        if is_newly_accepted and registration.token:
            self._on_accepted()
