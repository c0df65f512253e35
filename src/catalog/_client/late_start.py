"""The start of a client with a `cache_dir`: what an outage prevents is done in the background."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from logging import WARNING
from typing import Final, TypeAlias

import trio

from catalog._client.registered import DEREGISTER_SECONDS, Listing, repeat_until_done
from catalog._client.remote import RemoteAgent
from catalog._cluster.log import log_event
from catalog.errors import Indeterminate, ProtocolError, QuorumError, Unavailable
from quorumkit._dialer.policy import BACKOFF_MAX, BACKOFF_MIN
from quorumkit._error_codes import ErrorCode, code_of
from quorumkit._tasks.backoff import pauses
from quorumkit._tasks.nursery import background_task
from quorumkit._tasks.outage import Outage

START_SECONDS: Final = 0.5
"""How long `connect` waits for an agent before it continues in the background."""

OpenBlock: TypeAlias = Callable[[], AbstractAsyncContextManager[Listing]]


class _LateListing(Listing):
    """The value of a `registered` block that was entered before its service was registered."""

    actual: Listing | None = None

    @property
    def connected(self) -> bool:  # type: ignore[override] # only the library sets it, on `actual`
        """False until the service is registered; see `Listing.connected`."""
        return self.actual is not None and self.actual.connected


class LateStart:
    """Lets `connect` and `registered` enter their blocks during an outage."""

    def __init__(self, remote: RemoteAgent) -> None:
        self._remote = remote
        self._first_attempt_ended = trio.Event()
        self._error: QuorumError | None = None
        """Why the last attempt to connect has failed, or `None` if it has not."""
        self._pending_ids: list[str] = []
        """The service ID of each open block that is not registered yet."""

    async def connect(self) -> None:
        """Make the first connection, or keep trying in the background. Raise only a rejection."""
        self._remote.nursery.start_soon(self._keep_connecting)
        with trio.move_on_after(START_SECONDS):
            await self._first_attempt_ended.wait()
        cause = self._error and self._error.__cause__
        if (
            self._error
            and isinstance(cause, ProtocolError)
            and code_of(cause) != ErrorCode.NO_REPLY
        ):
            raise self._error

    @asynccontextmanager
    async def registered(self, open_block: OpenBlock, service_id: str) -> AsyncIterator[Listing]:
        """Enter a `registered` block as usual if possible, or else in the background."""
        await self._first_attempt_ended.wait()  # a slow link is not an outage
        async with AsyncExitStack() as stack:
            listing = None
            if self._error is None:
                with suppress(Unavailable, Indeterminate):
                    listing = await stack.enter_async_context(open_block())
            if listing is None:
                late_block = self._register_later(open_block, service_id)
                listing = await stack.enter_async_context(late_block)
            yield listing

    def check_registered(self, service_id: str) -> None:
        """Raise `Unavailable` while a registration is pending, as `NotRegistered` would mislead."""
        if service_id in self._pending_ids:
            raise Unavailable(
                f"service {service_id!r} is not registered yet; this client keeps trying, and "
                f"logs the reason"
            )

    async def _keep_connecting(self) -> None:
        outage = Outage()
        for pause in pauses(BACKOFF_MIN, BACKOFF_MAX, self._remote.random):
            try:
                await self._remote.start(wait=False, tries=1)
                self._error = None
                break
            except QuorumError as error:
                self._error = error
                if outage.failed(type(error.__cause__).__name__, trio.current_time()):
                    text = "this program runs without the registry, and keeps trying: %(error)s"
                    log_event(WARNING, "not_connected", text, error=str(error))
            finally:
                self._first_attempt_ended.set()
            await trio.sleep(pause)
        if outage.ended():
            log_event(WARNING, "connected_late", "this program has reached the registry")

    @asynccontextmanager
    async def _register_later(
        self, open_block: OpenBlock, service_id: str
    ) -> AsyncIterator[Listing]:
        late, has_left = _LateListing(), trio.Event()

        async def enter(stack: AsyncExitStack) -> None:
            late.actual = await stack.enter_async_context(open_block())

        async def hold() -> None:
            async with AsyncExitStack() as stack:
                stack.callback(has_left.set)
                try:
                    await repeat_until_done(partial(enter, stack), service_id, self._remote.random)
                finally:
                    self._pending_ids.remove(service_id)
                await trio.sleep_forever()

        self._pending_ids.append(service_id)
        try:
            async with background_task(self._remote.nursery, hold):
                yield late
        finally:
            with trio.move_on_after(DEREGISTER_SECONDS, shield=True):
                await has_left.wait()
