"""Anti-entropy: keeps the catalog in sync with this agent's services and checks.

Changes are written immediately, and any that arrive during a write are batched into the next. A
periodic full sync (`catalog._agent.local.sync_interval`) repairs failed writes and outside changes.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from copy import copy
from logging import INFO, WARNING
from typing import Final

import trio

import quorum
from catalog._agent.local.difference import catalog_state_of, difference
from catalog._agent.local.group_commit import GroupCommit
from catalog._agent.local.owners import REREGISTER_SECONDS
from catalog._agent.local.registrations import NODE, LocalState
from catalog._agent.local.sync_interval import SyncInterval
from catalog._agent.local.writer import NodeWriter
from catalog._cluster.log import log_event
from catalog.errors import Denied, Overloaded, ProtocolError, QuorumError
from quorumkit._tasks.outage import Outage

REFUSALS: Final = (Denied, quorum.CommandFailed, ProtocolError, ValueError, TypeError)
"""The errors by which one registration is refused. The last three mean that it cannot be sent."""


class AntiEntropy:
    """The task that writes an agent's registrations to the catalog."""

    def __init__(
        self,
        local: LocalState,
        writer: NodeWriter,
        interval: SyncInterval,
        *,
        may_return: Callable[[str], bool],
        accepted: Callable[[], None],
    ) -> None:
        self._local = local
        self._writer = writer
        self._interval = interval
        self._may_reregister = may_return
        """Tells whether a program may register a service again after the agent's restart."""
        self._on_accepted = accepted
        """Is called when the catalog has accepted a definition that was made with a token."""
        self.index: int = 0
        """The index at which the catalog had all changes that are written."""
        self._started_at = self._full_sync_at = self._output_sync_at = trio.current_time()
        """The agent's start time, and the times of the next full sync and the next output sync."""
        self._indexes: dict[str, int] = {}
        """The index of the last write of each registration."""
        self._is_full_sync_due = True
        self._compares_outputs = True
        self._catalog_keys: set[str] = set()
        """The keys of the registrations that the catalog may have."""
        self._errors: dict[str, Exception] = {}
        """Why the catalog does not have a registration, by its key."""
        self._outage = Outage()
        self._writes = GroupCommit(self._sync)
        self._wakeup = trio.Event()

    async def write(self, key: str) -> int:
        """Return the index at which the catalog has a registration as it is now.

        After an error it is written later, unless the caller undoes its change.
        """
        try:
            await self._writes.commit()
            if key in self._errors:
                raise self._errors[key]  # noqa: TRY301 - it needs the same treatment
        except BaseException:
            self.write_soon()
            raise
        return self._indexes.get(key, self.index)

    def write_soon(self) -> None:
        """Start writing the changed registrations, without waiting for completion."""
        self._wakeup.set()

    def full_sync_soon(self) -> None:
        """Compare everything within a few seconds; the agents spread over this time."""
        self._full_sync_at = min(
            self._full_sync_at, trio.current_time() + self._interval.after_server()
        )
        self._wakeup.set()

    async def run(self) -> None:
        """Write changes to the catalog, and compare everything now and then, until cancelled."""
        while True:
            self._wakeup = trio.Event()
            await self._run_round(trio.current_time())
            with trio.move_on_at(self._full_sync_at):
                await self._wakeup.wait()

    async def _run_round(self, now: float) -> None:
        """Write what has changed, or compare everything if it is time to."""
        is_full_sync = now >= self._full_sync_at
        syncs_outputs = now >= self._output_sync_at
        if is_full_sync:
            self._is_full_sync_due = True
            self._compares_outputs = syncs_outputs
        is_starting = now < self._started_at + REREGISTER_SECONDS
        try:
            await self._writes.commit()
            self._raise_if_overloaded()
        except QuorumError as error:
            if is_starting or self._outage.failed(type(error).__name__, now):
                text = "changes on this node do not reach the catalog: %(error)s"
                log_event(INFO if is_starting else WARNING, "sync_failed", text, error=str(error))
            self._full_sync_at = trio.current_time() + self._interval.next_attempt()
            return
        if self._outage.ended():
            log_event(WARNING, "sync_goes_on", "changes on this node reach the catalog again")
        if is_full_sync:
            if syncs_outputs:
                self._output_sync_at = now + self._interval.next_outputs()
            self._full_sync_at = now + self._interval.next_full()
            if is_starting:
                self._full_sync_at = min(self._full_sync_at, self._started_at + REREGISTER_SECONDS)

    def _raise_if_overloaded(self) -> None:
        """Treat a shed write like an outage, so that the next attempt backs off."""
        for error in self._errors.values():
            if isinstance(error, Overloaded):
                raise copy(error)

    async def _sync(self) -> None:
        """Write the registrations that have changed, or all that differ if a comparison is due."""
        local = self._local
        changed, local.changed = local.changed, {}
        try:
            if self._is_full_sync_due:
                await self._write_all(await self._compare(changed))
                self._is_full_sync_due = False
            else:
                await self._write_all(changed)
        except BaseException:
            local.changed = changed | local.changed
            self._is_full_sync_due = True  # a write that is in doubt may yet overtake a later one
            raise

    async def _compare(self, changed: Iterable[str]) -> list[str]:
        """Return the keys of the registrations that differ in the catalog."""
        local = self._local
        reply = await self._writer.read()
        # The node may be that of an agent whose name differs only in case.
        view = reply.value if reply.value and reply.value.node.name == local.node.name else None
        stored = catalog_state_of(view, local.node.role)
        delta = difference(local, stored, outputs=self._compares_outputs)
        self.index = max(self.index, reply.index)
        for key in (local.registrations.keys() | self._errors.keys()).difference(delta):
            if key not in local.changed:
                self._mark_in_sync(key)
        # The agent's token may not see all that it has written with other tokens.
        hidden_keys = sorted(self._catalog_keys - local.registrations.keys() - stored.keys())
        self._catalog_keys |= stored.keys()
        is_starting = trio.current_time() < self._started_at + REREGISTER_SECONDS
        # Removing a service that returns would end the sessions that depend on its checks.
        return [
            key
            for key in (*delta, *hidden_keys)
            if key in local.registrations
            or key in changed
            or not (is_starting and self._may_reregister(key))
        ]

    async def _write_all(self, keys: Iterable[str]) -> None:
        """Write registrations at the same time, so that they share entries of the log."""
        keys_to_write = [
            key for key in keys if key in self._catalog_keys or self._local.in_raft(key)
        ]
        self._catalog_keys.update(keys_to_write)
        failures: list[QuorumError] = []

        async def write(key: str) -> None:
            try:
                await self._write_one(key)
            except Overloaded as error:  # the rest of the group may have been written
                self._errors[key] = error
                self._local.changed[key] = None
            except QuorumError as error:
                failures.append(error)

        async with trio.open_nursery() as nursery:
            for key in keys_to_write:
                nursery.start_soon(write, key)
        if failures:
            raise failures[0]

    async def _write_one(self, key: str) -> None:
        self._indexes.pop(key, None)  # the answer may be lost although the write succeeds
        try:
            self._indexes[key] = index = await self._writer.write(key)
        except REFUSALS as error:
            if not isinstance(self._errors.get(key), REFUSALS):
                text = "the catalog does not have %(key)r: %(error)s"
                log_event(WARNING, "sync_refused", text, key=key or "the node", error=str(error))
            self._errors[key] = error
            return
        self.index = max(self.index, index)
        self._errors.pop(key, None)
        if key not in self._local.changed:  # else it was replaced during the write
            self._mark_in_sync(key)

    def _mark_in_sync(self, key: str) -> None:
        """Note that the catalog has a registration as it is here."""
        self._errors.pop(key, None)
        if (known := self._local.in_raft(key)) is None:
            self._catalog_keys.discard(key)
            self._indexes.pop(key, None)
            return
        was_accepted = known.source.accepted
        known.accept()
        if known.token and key != NODE and not was_accepted:
            self._on_accepted()
