"""An agent's evidence that the blocks which own its services are alive: their open connections.

`catalog._registry.instance_rules` says what a block's life or death means for its service.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from logging import WARNING
from math import inf
from typing import Final, NamedTuple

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


class BlockKey(NamedTuple):
    """Identifies a `registered` block."""

    service_id: str
    owner: str


class Owners:
    """Tracks which blocks are alive, and updates the records of their services."""

    def __init__(
        self,
        local: LocalState,
        writer: NodeWriter,
        on_change: Callable[[str], None],
        on_new_deadline: Callable[[], None],
    ) -> None:
        self._local = local
        self._writer = writer
        self._on_change = on_change
        """Called with the ID of each service whose record this class changes."""
        self._on_new_deadline = on_new_deadline
        """Called when `deadline` may have become earlier."""
        self._started_at = trio.current_time()

        self._hold_counts: Counter[BlockKey] = Counter()
        """Counts the open `hold` calls. A block may reconnect before its old call has ended."""
        self._deadlines: dict[BlockKey, float] = {}
        """The times at which disconnected blocks count as dead, in order."""
        self._awaited = {
            BlockKey(service_id, claim.owner)
            for service_id, record in local.records().items()
            for claim in record.blocks
        }
        """The blocks from before the agent's restart that have not returned yet."""

    @property
    def deadline(self) -> float:
        """The time at which `expire` is due; `inf` while no block is disconnected."""
        return next(iter(self._deadlines.values()), inf)

    async def hold(self, service_id: str, owner: str) -> None:
        """Count a block as alive until this call is cancelled. Then it must reconnect in time."""
        block = BlockKey(service_id, owner)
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
        """Prepare for a block's claim or release, which proves that this block is alive.

        The service's disconnected blocks count as dead at once, so that the call does not mistake
        them for running workers.
        """
        caller = BlockKey(service_id, owner)
        self._awaited.discard(caller)
        self._deadlines.pop(caller, None)
        claims = self._local.record(service_id).blocks
        blocks = [BlockKey(service_id, claim.owner) for claim in claims]
        disconnected = [block for block in blocks if block in self._deadlines]
        self._declare_dead(disconnected)

    def note_life(self, service_id: str) -> None:
        """Note that a service is running, and revive it if another one had taken its address.

        Both services are then running, so they must be sharing the port.
        """
        record = self._local.record(service_id)
        is_displaced = bool(record.down_reason) and record.down_reason != PROCESS_ENDED
        if is_displaced:
            owners = [claim.owner for claim in record.claims]
            self._update(service_id, record.revive(owners))

    async def release(self, service_id: str, owner: str) -> None:
        """End a block's claim.

        The last release removes the service. So after the agent's restart, the service's other
        blocks first get some time to reconnect, and count as dead if they do not.
        """
        has_awaited_blocks = bool(self._awaited_blocks(service_id))
        self.note_call(service_id, owner)
        if has_awaited_blocks:
            with trio.CancelScope(shield=True):  # finish the release even if the caller gives up
                await trio.sleep_until(self._started_at + RECONNECT_SECONDS)
            still_has_claim = self._local.record(service_id).claim_of(owner) is not None
            if still_has_claim:
                self._declare_dead(self._awaited_blocks(service_id))
        record = self._local.record(service_id)
        self._update(service_id, record.release(owner))

    def displace_others(self, claim: Claim, token: str) -> list[str]:
        """Mark the other services at a claim's address and port as down, and return their IDs.

        Only services that were registered with the same token are affected, because the token may
        have no permission for any others.
        """
        displaced = []
        for service_id in self._local.sharing_address(claim.service):
            other = self._local.registrations[service_id]
            record = other.record.displace(claim)
            is_displaced = record is not other.record
            if is_displaced and other.source.has_token(token):
                self._update(service_id, record)
                displaced.append(service_id)
        return displaced

    def expire(self, now: float) -> None:
        """Declare dead the blocks that have not reconnected in time."""
        while self.deadline <= now:
            earliest = next(iter(self._deadlines))
            self._declare_dead([earliest])

    async def forget_missing(self) -> None:
        """Give the blocks from before the restart time to reconnect; declare the rest dead."""
        await trio.sleep_until(self._started_at + REREGISTER_SECONDS)
        missing = [block for block in self._awaited if block not in self._hold_counts]
        self._declare_dead(missing)
        self._awaited.clear()

    def _awaited_blocks(self, service_id: str) -> list[BlockKey]:
        return [block for block in self._awaited if block.service_id == service_id]

    def _declare_dead(self, blocks: list[BlockKey]) -> None:
        for block in sorted(blocks):
            self._deadlines.pop(block, None)
            self._awaited.discard(block)
            record = self._local.record(block.service_id)
            self._update(block.service_id, record.lose(block.owner, PROCESS_ENDED))

    def _update(self, service_id: str, record: InstanceRecord) -> None:
        """Store and publish a service's next record, if it differs from the current one."""
        former = self._local.record(service_id)
        if record == former:
            return
        has_new_down_reason = record.down_reason and record.down_reason != former.down_reason
        if has_new_down_reason:
            text = "%(service)s is critical: %(reason)s"
            log_event(WARNING, "owner_lost", text, service=service_id, reason=record.down_reason)
        self._keep_token_on_takeover(service_id, record)
        self._local.update(service_id, record, now=trio.current_time())
        self._on_change(service_id)

    def _keep_token_on_takeover(self, service_id: str, next_record: InstanceRecord) -> None:
        """Remember a service's current token if another claim is about to define the service.

        That claim is older, so its own token may have expired.
        """
        registration = self._local.registrations.get(service_id)
        if registration is None or not next_record.claims:
            return
        next_owner = next_record.claims[-1].owner
        if next_owner != registration.owner:
            self._writer.remember_token(service_id, registration.token)
