"""The processes that own this agent's services.

The workers of a web server all register the same service, each as one owner. The service uses the
newest owner's definition, and becomes critical if the last owner exits without deregistering it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import suppress
from hmac import compare_digest
from itertools import takewhile
from logging import WARNING
from math import inf
from typing import Final

import trio

from catalog._cluster.log import log_event
from catalog._node.local.registrations import Claim, LocalState, Registration
from catalog._node.local.writer import NodeWriter
from catalog._registry.services.values import Service

REREGISTER_SECONDS: Final = 10.0
"""How long after startup an agent waits for programs to register again."""
RECONNECT_SECONDS: Final = 1.0
"""How long running programs need to reconnect after their agent has started."""
ORPHAN_SECONDS: Final = 0.1
"""The time after which a service without owners is critical. The end of a `hold` may just precede
a deregistration, or the end of this agent."""


class Owners:
    """Decides which owner's definition a service uses, and detects owners that are gone."""

    def __init__(
        self,
        local: LocalState,
        writer: NodeWriter,
        *,
        inherited: Iterable[str],
        changed: Callable[[str], None],
        deadlines_changed: Callable[[], None],
    ) -> None:
        self._local, self._writer = local, writer
        self._on_change = changed
        """Called with the ID of a service that has changed without a call."""
        self._on_deadlines_change = deadlines_changed
        self._started_at = trio.current_time()
        self._hold_counts: Counter[tuple[str, str]] = Counter()
        """The number of open calls of `hold` by service ID and owner."""
        self._orphan_deadlines: dict[str, float] = {}
        """The times at which services that have lost their last owner become critical, in order."""
        self._owned_before_restart = set(inherited)
        """The services that had owners before the restart, until these have had time to return."""
        self._reconnected = trio.Event()

    @property
    def deadline(self) -> float:
        """The time at which `mark_orphans_critical` is due."""
        return next(iter(self._orphan_deadlines.values()), inf)

    async def wait_reconnected(self, service_id: str) -> None:
        """After the agent's restart, give a service's other owners a moment to find it again."""
        if service_id in self._owned_before_restart:
            with trio.move_on_after(RECONNECT_SECONDS, shield=True):  # the caller may not wait
                await self._reconnected.wait()

    async def hold(self, service_id: str, owner: str) -> None:
        """Count an owner as running until this is cancelled."""
        key = service_id, owner
        self._hold_counts[key] += (
            1  # the agent may notice a lost connection only after the next one
        )
        try:
            await trio.sleep_forever()
        finally:
            self._hold_counts[key] -= 1
            if not self._hold_counts[key]:
                del self._hold_counts[key]
                self.end_claim(*key)

    def may_be_held(self, known: Registration) -> bool:
        """Return whether the latest owner still runs, or may return after the agent's restart."""
        return (
            known.owner in known.claims
            or trio.current_time() < self._started_at + REREGISTER_SECONDS
        )

    def was_last(self, known: Registration, owner: str) -> bool:
        """Return whether this departed owner was the service's only owner."""
        if not known.owner or known.claims:
            return False
        return owner == known.owner or not self.may_be_held(known)

    def define(self, claim: Claim) -> None:
        """Give a service the definition of this claim."""
        service, owner, now = claim.service, claim.owner, trio.current_time()
        before = self._local.registrations.get(service.id) or Registration()
        known = before.service
        if known is not None and before.accepted and before.owner in before.claims:
            before.replaced[before.owner] = known
        self._local.register(service, now=now, token=claim.token, keep=claim.keep, owner=owner)
        before.accepted |= before.replaced.pop(owner, None) == self._local.as_registered(service)
        # An owner repeats its claim after each lost connection, which must not undo an override.
        if known is not None and (known.tags != service.tags or not owner):
            self._local.registrations[service.id].retagged = True
        if owner:
            self._local.registrations[service.id].claims[owner] = claim

    def end_claim(self, service_id: str, owner: str) -> None:
        """Remove an owner; if its definition was in use, switch to the next owner's."""
        known = self._local.registrations.get(service_id)
        if known is None:
            return
        ended = known.claims.pop(owner, None)
        known.replaced.pop(owner, None)
        if known.claims and known.owner == owner:
            if ended is not None:  # the token of the next one may have expired
                self._writer.remember_token(service_id, ended.token)
            with suppress(ValueError):  # another service has taken one of its checks' IDs meanwhile
                self.define(known.claims[max(known.claims)])
            self._on_change(service_id)
        elif known.owner and not known.claims:
            self._orphan_deadlines.pop(service_id, None)
            self._orphan_deadlines[service_id] = trio.current_time() + ORPHAN_SECONDS
            self._on_deadlines_change()

    def mark_orphans_critical(self, now: float) -> None:
        """Mark a service critical if its last owner exited without deregistering it."""
        for key in list(
            takewhile(lambda key: self._orphan_deadlines[key] <= now, self._orphan_deadlines)
        ):
            del self._orphan_deadlines[key]
            known = self._local.registrations.get(key)
            if known is None or not known.owner or known.claims or known.vacated:
                continue
            if not any(held == key for held, _ in self._hold_counts):
                self.vacate(key, "the process that registered it has ended")

    def displace_others(self, claim: Claim, known: Service | None) -> set[str]:
        """Mark services critical if an owner has just taken their address; return their IDs.

        One process may serve several names at a port. A token displaces only what it registered.
        """
        service = claim.service
        if not claim.owner or (
            known and (known.address, known.port) == (service.address, service.port)
        ):
            return set()
        process = claim.owner.rpartition("-")[2]
        displaced = {
            key
            for key, other in self._local.sharing_address(service).items()
            if not other.vacated
            and compare_digest(other.token.encode(), claim.token.encode())
            and all(owner.rpartition("-")[2] != process for owner in other.claims)
        }
        for key in displaced:
            self.vacate(key, f"service {service.name!r} has taken its address and port")
        return displaced

    def vacate(self, key: str, reason: str | None) -> None:
        """Make a service critical for this reason; `None` clears the reason."""
        if reason is not None:
            text = "%(service)s is critical: %(reason)s"
            log_event(WARNING, "owner_lost", text, service=key, reason=reason)
        self._local.vacate(key, reason)
        self._on_change(key)

    async def forget_missing(self) -> None:
        """Let the owners that have not returned after a restart give way to the others."""
        await trio.sleep(RECONNECT_SECONDS)
        self._owned_before_restart.clear()
        self._reconnected.set()
        await trio.sleep_until(self._started_at + REREGISTER_SECONDS)
        for key, known in list(self._local.registrations.items()):
            if known.owner and known.owner not in known.claims:
                self.end_claim(key, known.owner)
