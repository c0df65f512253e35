"""Publishes this agent's gossip instances, with the results of their checks, as records."""

from __future__ import annotations

import logging
from contextlib import suppress
from typing import Final

import trio

import rumor
from catalog import ProtocolError, dumps, evolve_unchecked
from catalog.features.gossip_services.view import PREFIX, GossipView, Published
from catalog.features.local.registrations import NODE, LocalState, Registration
from catalog.features.services.values import GOSSIP, RAFT, CheckState, Service

log = logging.getLogger("catalog")

TEXT_CHARS_MAX: Final = 128
"""The part of a check's output and notes that is published."""


class RecordPublisher:
    """Keeps the records of this agent equal to its registrations with gossip replication."""

    def __init__(
        self, local: LocalState, gossip: rumor.Agent, view: GossipView, *, serverless: bool
    ) -> None:
        self.serverless = serverless
        self._local = local
        self._gossip = gossip
        self._view = view
        self._names: dict[str, str] = {}
        """The names of the services that use gossip replication, by ID."""
        self._changed: dict[str, None] = {}
        self._failed: dict[str, None] = {}
        """IDs of the services whose records did not fit."""
        self._wakeup = trio.Event()
        local.observers.append(self._note)
        for key in local.registrations:
            self._note(key)

    def admit(self, service: Service) -> Service:
        """Return a service as it is registered; raise `ValueError` if it may not use gossip."""
        if not self.serverless and service.replication != GOSSIP:
            return service
        self._view.check_allowed(service.name)
        return evolve_unchecked(service, replication=GOSSIP)

    async def publish(self, key: str) -> int | None:
        """Publish a registration that has just changed.

        Return its gossip index, or `None` if the service is replicated by Raft.

        Raises:
            ProtocolError: there is no room for it.

        """
        name = self._names.get(key)
        if name is not None:
            await self._write(key)
        elif key == NODE:
            await self._flush()
        if self.serverless or (name is not None and self._local.in_raft(key) is None):
            return self._view.indexes.get(("service", name or ""), 0)
        return None

    async def run(self) -> None:
        """Publish the results of checks, and other changes without a caller, until cancelled."""
        while True:
            await self._wakeup.wait()
            self._wakeup = trio.Event()
            await self._flush()

    def _note(self, key: str) -> None:
        if (service := self._service(key)) is not None:
            self._names[key] = service.name
        if key in self._names or (key == NODE and self._names):
            self._changed |= dict.fromkeys(self._names if key == NODE else (key,))
            self._wakeup.set()
        if self.serverless:
            self._local.changed.clear()

    async def _flush(self) -> None:
        keys, self._changed = self._changed | self._failed, {}
        for key in keys:
            try:
                await self._write(key)
            except ProtocolError as error:
                if key not in self._failed:
                    log.error("%s; it is withdrawn until there is room", error)  # noqa: TRY400
                self._failed[key] = None
                await self._put(key, None)  # the old record may say that it is healthy

    async def _write(self, key: str) -> None:
        try:
            try:
                await self._put(key, self._record(key, TEXT_CHARS_MAX))
            except rumor.RecordsTooLarge:
                await self._put(key, self._record(key, 0))
        except rumor.RecordsTooLarge as error:
            raise ProtocolError(f"service {key!r} is too large for gossip: {error}") from error
        self._failed.pop(key, None)
        if self._service(key) is None:
            self._names.pop(key, None)

    async def _put(self, key: str, value: bytes | None) -> None:
        me = self._gossip.name
        if self._gossip.records(PREFIX + key, owner=me).get(me, {}).get(PREFIX + key) != value:
            with suppress(rumor.AgentClosed):  # it has left, and its records are gone
                await self._gossip.publish(PREFIX + key, value)
        self._view.refresh(me)

    def _service(self, key: str) -> Service | None:
        service = self._local.service(key)
        return service if service and (self.serverless or service.replication == GOSSIP) else None

    def _record(self, key: str, chars: int) -> bytes | None:
        service, known = self._service(key), self._local.registrations
        if service is None:
            return None
        # Defaults take no space; the reader restores the ID and the replication.
        bare = evolve_unchecked(service, id=service.name, checks=(), replication=RAFT)
        return dumps(Published(bare, _states(known[key], chars), _states(known[NODE], chars)))


def _states(registration: Registration, chars: int) -> tuple[CheckState, ...]:
    return tuple(
        evolve_unchecked(
            state, output=_short(state.output, chars), notes=_short(state.notes, chars)
        )
        for state in registration.states.values()
    )


def _short(text: str, chars: int) -> str:
    return text[:chars].encode(errors="replace").decode()
