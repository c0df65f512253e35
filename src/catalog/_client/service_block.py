"""A `registered` block. Its first write chooses its route: to an agent, or to the servers."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from typing import Final, Protocol

import trio

from catalog._client.base import BaseCatalog
from catalog._client.desired import Desired
from catalog._client.late_start import LateStart
from catalog._client.registered import DesiredService, Listing, new_listing, new_rank
from catalog._registry.services.values import Service
from quorumkit._tasks.backoff import pauses
from quorumkit._tasks.nursery import background_task

REGISTER_PAUSE_SECONDS: Final = (0.25, 5.0)
"""The first and the longest pause between attempts to register again."""


class BlockClaim(Protocol):
    """A block's claim on one route: an `AgentClaim`, or an `OwnClaim` with the servers."""

    was_written: bool
    """True once the registry has had the claim. From then on, a retry is only a repetition."""
    is_connected: bool
    """False from the loss of the agent or the servers until they have the claim again."""
    is_revoked: bool
    """True once the claim must not be repeated, as after a deregistration. `define` resets it."""

    async def define(self, definition: DesiredService) -> int:
        """Write a new definition, which also undoes a deregistration. Return the log index."""

    async def repeat(self, definition: DesiredService) -> None:
        """Write the claim again if the registry has lost it, without making it the newest claim."""

    async def watch(self, desired: Desired[DesiredService]) -> None:
        """Until cancelled, tell `desired` whenever the claim must be repeated."""

    async def release(self) -> None:
        """End the claim, waiting only briefly for the registry."""


class ServiceBlock:
    """Keeps one service registered.

    Args:
        catalog: the handle that has opened the block.
        service: the first definition.
        define_first: gives the block a claim unless it has one, writes it, and returns the index.

    """

    def __init__(
        self,
        catalog: BaseCatalog,
        service: Service,
        define_first: Callable[[ServiceBlock, DesiredService], Awaitable[int]],
    ) -> None:
        self.claim: BlockClaim | None = None
        """`None` until an agent has said whether the service belongs to it."""
        self._nursery = catalog.nursery
        self._define_first = define_first
        self._desired = Desired(
            f"service {service.id!r}",
            DesiredService(catalog, service, new_rank()),
            self._write,
            partial(pauses, *REGISTER_PAUSE_SECONDS, catalog.random),
        )
        self._index = 0
        """The index of the last definition that was written."""
        self._watch_scope = trio.CancelScope()
        """Cancelled when the block gets another claim."""

    @property
    def service(self) -> Service:
        """The newest definition."""
        return self._desired.value.service

    @property
    def was_written(self) -> bool:
        """True once the claim has been written. A block can be entered earlier in an outage."""
        return self.claim is not None and self.claim.was_written

    def use(self, claim: BlockClaim) -> None:
        """Give the block a new claim, and make `_watch_claim` switch to it."""
        self.claim = claim
        self._watch_scope.cancel()

    @asynccontextmanager
    async def open(self, late_start: LateStart | None) -> AsyncIterator[Listing]:
        """Keep the service registered during the block.

        With `late_start`, the block is entered even if an outage prevents the first write.
        """
        write_without_retry = partial(self._desired.settle, retry_on=())
        try:
            async with background_task(self._nursery, self._watch_claim):
                if late_start is None:
                    await write_without_retry()
                else:
                    await late_start.write_unless_outage(write_without_retry)
                async with background_task(self._nursery, self._desired.run):
                    yield new_listing(self._index, self._is_connected)
        finally:
            if self.claim is not None:
                await self.claim.release()

    async def define(self, catalog: BaseCatalog, service: Service) -> int:
        """Write a new definition, and return the log index.

        In an outage this raises, but the block still writes the definition as soon as it can.
        """
        former_rank = self._desired.value.rank
        rank = max(new_rank(), former_rank + 1)  # the clock may have been set back
        await self._desired.update(DesiredService(catalog, service, rank))
        return self._index

    def _is_connected(self) -> bool:
        return self.claim is not None and self.claim.was_written and self.claim.is_connected

    async def _write(self, definition: DesiredService, /, *, is_update: bool) -> None:
        """Make one attempt to write a definition; see `Write`."""
        if self.claim is None or not self.claim.was_written:
            self._index = await self._define_first(self, definition)
        elif is_update:
            self._index = await self.claim.define(definition)
        else:
            await self.claim.repeat(definition)
            if self.claim.is_revoked:
                self._desired.skip_recovery_log()

    async def _watch_claim(self) -> None:
        """Run `watch` on the current claim, and start again whenever `use` replaces the claim.

        This starts before the first write, so that an agent notices if the process dies during it.
        """
        while True:
            with trio.CancelScope() as self._watch_scope:
                if self.claim is not None:
                    await self.claim.watch(self._desired)
                await trio.sleep_forever()
