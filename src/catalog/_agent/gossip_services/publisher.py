"""Publishes this agent's gossip instances, with the results of their checks, as records."""

from __future__ import annotations

from contextlib import suppress
from logging import ERROR
from typing import Final

import trio

import rumor
from catalog._agent.gossip_services.records import PREFIX, Published
from catalog._agent.gossip_services.review import MayRegister, TokenReview
from catalog._agent.gossip_services.view import GossipView
from catalog._agent.local.registrations import NODE, LocalState, Registration
from catalog._cluster.log import log_event
from catalog._cluster.validation import evolve_unchecked
from catalog._registry.services.values import GOSSIP, RAFT, CheckState, Service
from catalog.errors import ProtocolError

TEXT_CHARS_MAX: Final = 128
"""The length to which a check's output and notes are truncated for publishing."""
ID_BYTES_MAX: Final = 510
"""With `PREFIX`, this is the longest key of a record."""
OVERHEAD_BYTES: Final = 64
"""Counted towards the limit for each service, and for each of its checks."""
NO_INDEX: Final = 0
"""Returned for a change that has no gossip index. It is lower than every real index."""
FIRST_REVIEW_SECONDS: Final = 0.5
"""How long saved instances wait for the check of their tokens. Lookups wait for them."""


class RecordPublisher:
    """Keeps the records of this agent equal to its registrations with gossip replication."""

    def __init__(
        self,
        local: LocalState,
        gossip: rumor.Agent,
        view: GossipView,
        may_register: MayRegister,
        *,
        bytes_max: int,
        serverless: bool,
    ) -> None:
        self._local = local
        self._gossip = gossip
        self._view = view
        self._bytes_max = bytes_max
        self._serverless = serverless
        self._token_review = TokenReview(local, may_register, self._mark_all_dirty)

        self._names: dict[str, str] = {}
        """The names of the services that use gossip replication, by ID."""
        self._sizes: dict[str, int] = {}
        """The bytes that each service counts towards the limit."""
        self._dirty_keys: dict[str, None] = {}
        """The keys of the registrations whose records are out of date."""
        self._failed_keys: dict[str, None] = {}
        """The keys of the registrations whose records did not fit. Each flush retries them."""
        self._wakeup = trio.Event()
        self._restored = trio.Event()
        """Set once the saved services are published. Lookups wait for that."""
        view.restoring = self._restored

    def admit(self, service: Service, token: str) -> Service:
        """Check a new definition, and return it with the replication that this agent will use.

        Raises:
            ValueError: the service would use gossip replication, but may not.

        """
        if not self._uses_gossip(service):
            return service
        self._view.check_allowed(service.name)
        if len(service.id.encode()) > ID_BYTES_MAX:
            raise ValueError(
                f"the ID of service {service.name!r} is too large for gossip: use at most "
                f"{ID_BYTES_MAX} bytes"
            )
        self._token_review.permit(service.name, token)  # this call has just been authorized
        return evolve_unchecked(service, replication=GOSSIP)

    async def publish(self, key: str) -> int | None:
        """Publish a registration that has just changed.

        Return its gossip index, or `None` if the service is replicated by Raft.

        Raises:
            ProtocolError: it exceeds the size limit.

        """
        name = self._names.get(key)  # read it first, because the flush forgets a removed service
        if name is None:  # the node, or a service that does not use gossip
            await self._flush()
            return NO_INDEX if self._serverless else None
        self._check_capacity(key)
        await self._flush()
        has_switched_to_raft = self._local.in_raft(key) is not None and not self._serverless
        if has_switched_to_raft:
            return None
        topic = ("service", name.lower())
        return self._view.indexes.get(topic, NO_INDEX)

    async def run(self) -> None:
        """Publish the restored services, and then each registration that is marked as dirty."""
        with trio.move_on_after(FIRST_REVIEW_SECONDS):
            await self._token_review.check(self._token_review.in_use())
        await self._flush()
        self._view.restoring = None
        self._restored.set()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._token_review.run)
            while True:
                await self._wakeup.wait()
                self._wakeup = trio.Event()
                await self._flush()

    def on_access_change(self) -> None:
        """Publish exactly the instances that are allowed after a change of access control."""
        self._token_review.restart()
        self._mark_all_dirty()

    def mark_dirty(self, key: str) -> None:
        """Note that a registration has changed; `publish` or `run` then writes its record."""
        service = self._service(key)
        if service is not None:
            self._names[key] = service.name
        is_gossip_service = key in self._names
        # The node's checks are published only while this agent has gossip services.
        is_node_with_services = key == NODE and bool(self._names)
        if is_gossip_service or is_node_with_services:
            self._dirty_keys[key] = None
            self._wakeup.set()

    def _mark_all_dirty(self) -> None:
        for key in tuple(self._names):
            self.mark_dirty(key)

    def _check_capacity(self, key: str) -> None:
        """Raise `ProtocolError` if a service has grown, and the total size exceeds the limit."""
        growth = self._size(key) - self._sizes.get(key, 0)
        total = sum(self._sizes.values()) + growth
        if growth > 0 and total > self._bytes_max:
            raise ProtocolError(
                f"service {key!r} is too large for gossip: this agent's services would take "
                f"{total} bytes, and the limit is {self._bytes_max}; shorten or deregister some, "
                f"or raise the limit with the setting gossip_services_bytes_max"
            )

    def _size(self, key: str) -> int:
        """Return the bytes that a service counts towards the limit.

        Check results and draining are left out, so that a running service never outgrows the limit.
        """
        service = self._service(key)
        if service is None:
            return 0
        compact_service = _as_published(service, terminating=False)
        record = Published(compact_service).encode()
        size = OVERHEAD_BYTES + len(key) + len(record)
        for check_id, run in self._local.registrations[key].runs.items():
            size += OVERHEAD_BYTES + len(check_id) + len(run.state.name)
        return size

    async def _flush(self) -> None:
        """Write the records that are out of date, and retry those that did not fit."""
        pending = self._dirty_keys | self._failed_keys
        if not pending:
            return
        failed_before = self._failed_keys
        self._dirty_keys = {}
        self._failed_keys = {}
        try:
            # The node's checks come first: without them an instance would look healthy.
            for key in dict.fromkeys((NODE, *pending)):
                await self._write_or_delete(key, has_failed_before=key in failed_before)
                pending.pop(key, None)
        finally:
            if pending:  # the caller was cancelled
                self._dirty_keys |= pending
                self._wakeup.set()

    async def _write_or_delete(self, key: str, *, has_failed_before: bool) -> None:
        """Publish a registration's record. If it does not fit, delete it and retry it later.

        The old record must not stay, because it may show the instance as healthy.
        """
        self._update_size(key)
        fits = await self._try_write(key)
        if fits:
            return
        if not has_failed_before:
            _log_no_room(key)
        self._failed_keys[key] = None
        await self._put(key, value=None)

    def _update_size(self, key: str) -> None:
        """Count a service towards the limit, or forget it if it no longer uses gossip."""
        if self._service(key) is None:
            self._sizes.pop(key, None)
            self._names.pop(key, None)
        else:
            self._sizes[key] = self._size(key)

    async def _try_write(self, key: str) -> bool:
        """Publish a registration's record, and return whether it fits into gossip.

        If it is too large, try again without the outputs and notes of its checks.
        """
        for chars_max in (TEXT_CHARS_MAX, 0):
            with suppress(rumor.TooLarge):
                record = self._build_record(key, chars_max)
                await self._put(key, record)
                return True
        return False

    async def _put(self, key: str, value: bytes | None) -> None:
        """Publish a record if it has changed, or delete it with `None`. Then update the view."""
        me = self._gossip.name
        record_key = PREFIX + key
        try:
            own_records = self._gossip.records(record_key, owner=me).get(me, {})
            if own_records.get(record_key) != value:
                with suppress(rumor.AgentClosed):  # it has left, and its records are gone
                    await self._gossip.publish(record_key, value)
        finally:
            self._view.refresh(me)

    def _uses_gossip(self, service: Service) -> bool:
        return self._serverless or service.replication == GOSSIP

    def _service(self, key: str) -> Service | None:
        """Return a service if it is registered and uses gossip replication."""
        service = self._local.service(key)
        if service is None or not self._uses_gossip(service):
            return None
        return service

    def _build_record(self, key: str, chars_max: int) -> bytes | None:
        """Return a registration's record, or `None` if it must not have one.

        The output and the notes of each check are truncated to `chars_max` characters.
        """
        if key == NODE:
            return self._build_node_record(chars_max)
        service = self._service(key)
        if service is None:
            return None
        registration = self._local.registrations[key]
        is_token_denied = (service.name, registration.token) in self._token_review.denied
        if is_token_denied or not self._view.is_allowed(service.name):
            return None
        compact_service = _as_published(service, terminating=service.terminating)
        states = _truncated_states(registration, chars_max)
        return Published(compact_service, states).encode()

    def _build_node_record(self, chars_max: int) -> bytes | None:
        """Return the record with the node's checks, or `None` if the node has no checks."""
        states = _truncated_states(self._local.registrations[NODE], chars_max)
        if not states:
            return None
        return Published(service=None, checks=states).encode()


def _log_no_room(key: str) -> None:
    subject = "the node's checks" if key == NODE else key
    log_event(ERROR, "gossip_full", "there is no room in gossip for %(key)r", key=subject)


def _as_published(service: Service, *, terminating: bool) -> Service:
    """Return the service as it is published: without check definitions, which may be secret.

    The reader restores the ID from the record's key, and knows that the replication is gossip, so
    both are reset to their defaults. `terminating` replaces the service's own flag.
    """
    return evolve_unchecked(
        service, id=service.name, checks=(), replication=RAFT, terminating=terminating
    )


def _truncated_states(registration: Registration, chars_max: int) -> tuple[CheckState, ...]:
    return tuple(
        evolve_unchecked(
            state,
            output=_truncate(state.output, chars_max),
            notes=_truncate(state.notes, chars_max),
        )
        for state in registration.states.values()
    )


def _truncate(text: str, chars_max: int) -> str:
    """Truncate a string, and replace lone surrogates, which cannot be encoded."""
    return text[:chars_max].encode(errors="replace").decode()
