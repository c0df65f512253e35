"""An agent's evidence that the blocks which own its services are alive: their open connections.

`catalog._registry.instance_rules` says what a block's life or death means for its service.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from hmac import compare_digest
from logging import WARNING
from math import inf
from typing import Final, TypeAlias

import trio

from catalog._agent.local.registrations import LocalState
from catalog._agent.local.writer import NodeWriter
from catalog._cluster.log import log_event
from catalog._registry.instance_rules import RENEW_SECONDS, Claim, InstanceRecord

REREGISTER_SECONDS: Final = 10.0
"""How long after startup an agent waits for programs to register again."""
RECONNECT_SECONDS: Final = 1.0
"""How long running programs need to reconnect after their agent has started."""
DISCONNECT_SECONDS: Final = 0.1
"""The time after which a block without a connection counts as dead. The end of a `hold` may just
precede the block's release, or the end of this agent."""
PROCESS_ENDED: Final = "the process that registered it has ended"

BlockKey: TypeAlias = tuple[str, str]
"""A service ID and an owner."""


class Owners:
    """Tells the records of an agent's services which of their blocks are alive."""

    def __init__(
        self,
        local: LocalState,
        writer: NodeWriter,
        on_change: Callable[[str], None],
        on_new_deadline: Callable[[], None],
    ) -> None:
        """`on_change` is called with the ID of a service that has changed without a call."""
        self._local = local
        self._writer = writer
        self._on_change = on_change
        self._on_new_deadline = on_new_deadline
        self._hold_counts: Counter[BlockKey] = Counter()
        """The open calls of `hold`. The agent may notice a lost connection after the next one."""
        self._deadlines: dict[BlockKey, float] = {}
        """The times at which disconnected blocks count as dead, in order."""
        self._awaited = {
            (service_id, claim.owner)
            for service_id, record in local.records().items()
            for claim in record.blocks
        }
        """The blocks from before the agent's restart that have not returned yet."""
        self._started_at = trio.current_time()

    @property
    def deadline(self) -> float:
        """The time at which `expire` is due."""
        return next(iter(self._deadlines.values()), inf)

    async def hold(self, service_id: str, owner: str) -> None:
        """Count a block as alive until this is cancelled."""
        block = service_id, owner
        self._hold_counts[block] += 1
        self._deadlines.pop(block, None)
        try:
            while True:
                await trio.sleep(RENEW_SECONDS)
                claim = self._local.record(service_id).claim_of(owner)
                if claim and not claim.has_ttl_check:  # the connection is its heartbeat
                    self.note_life(service_id)
        finally:
            self._hold_counts[block] -= 1
            if not self._hold_counts[block]:
                del self._hold_counts[block]
                self._deadlines[block] = trio.current_time() + DISCONNECT_SECONDS
                self._on_new_deadline()

    def note_call(self, service_id: str, owner: str) -> None:
        """Prepare for a claim or a release, which must not count on a block that has just died."""
        self._awaited.discard((service_id, owner))
        self._deadlines.pop((service_id, owner), None)
        blocks = [(service_id, claim.owner) for claim in self._local.record(service_id).blocks]
        self._lose([block for block in blocks if block in self._deadlines])

    def note_life(self, service_id: str) -> None:
        """Bring a displaced service back: it runs, so it shares its port, as behind a proxy."""
        record = self._local.record(service_id)
        if record.down_reason not in ("", PROCESS_ENDED):
            self._update(service_id, record.revive([claim.owner for claim in record.claims]))

    async def release(self, service_id: str, owner: str) -> None:
        """End a block. After the agent's restart, the service's other blocks may first return."""
        is_awaited = any(awaited == service_id for awaited, _ in self._awaited)
        self.note_call(service_id, owner)
        if is_awaited:
            with trio.CancelScope(shield=True):  # the caller may not wait
                await trio.sleep_until(self._started_at + RECONNECT_SECONDS)
            if self._local.record(service_id).claim_of(owner):
                self._lose([block for block in self._awaited if block[0] == service_id])
        self._update(service_id, self._local.record(service_id).release(owner))

    def displace_others(self, claim: Claim, token: str) -> list[str]:
        """Take a claim's address from other services, and return their IDs.

        A token displaces only what it has registered, because it may have no other permission.
        """
        displaced = []
        for service_id in self._local.sharing_address(claim.service):
            other = self._local.registrations[service_id]
            record = other.record.displace(claim)
            if record is not other.record and compare_digest(other.token.encode(), token.encode()):
                self._update(service_id, record)
                displaced.append(service_id)
        return displaced

    def expire(self, now: float) -> None:
        """Count the blocks as dead that have not reconnected in time."""
        while self.deadline <= now:
            self._lose([next(iter(self._deadlines))])

    async def forget_missing(self) -> None:
        """Count the blocks as dead that have not returned after the agent's restart."""
        await trio.sleep_until(self._started_at + REREGISTER_SECONDS)
        self._lose([block for block in self._awaited if block not in self._hold_counts])
        self._awaited.clear()

    def _lose(self, blocks: list[BlockKey]) -> None:
        for service_id, owner in sorted(blocks):
            self._deadlines.pop((service_id, owner), None)
            self._awaited.discard((service_id, owner))
            self._update(service_id, self._local.record(service_id).lose(owner, PROCESS_ENDED))

    def _update(self, service_id: str, record: InstanceRecord) -> None:
        before = self._local.record(service_id)
        if record == before:
            return
        if record.down_reason and record.down_reason != before.down_reason:
            text = "%(service)s is critical: %(reason)s"
            log_event(WARNING, "owner_lost", text, service=service_id, reason=record.down_reason)
        known = self._local.registrations.get(service_id)
        if known and record.claims and record.claims[-1].owner != known.owner:
            self._writer.remember_token(service_id, known.token)  # the older one may have expired
        self._local.update(service_id, record, now=trio.current_time())
        self._on_change(service_id)
