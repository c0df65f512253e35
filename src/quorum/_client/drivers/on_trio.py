"""The client driver for trio."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Any, Final, TypeVar

import trio

from quorum._client.core.choice import Dial
from quorum._client.core.client import ClientCore
from quorum._client.core.connection import ClientConnection
from quorum._client.core.queues import closed
from quorum._client.core.requests import RemoteCall
from quorum._client.drivers.base import ClientDriver
from quorum._objects.large_results import decode_command_result, is_large_answer
from quorumkit._dialer import DialError, on_trio
from quorumkit._dialer.on_trio import OpenStream
from quorumkit._net.addresses import Address
from quorumkit._net.streams import encrypt_for, raw_stream, receive_next, send_now
from quorumkit._tasks.nursery import shielded_tasks
from quorumkit._tasks.wakeup import Wakeup

R = TypeVar("R")

CLOSE_SECONDS: Final = 0.25
"""How long a closing client waits to send its last bytes, which close its session."""


class _Stream:
    """The stream of one connection, and its unsent bytes."""

    def __init__(self, stream: trio.abc.Stream, connection: ClientConnection) -> None:
        self.stream = stream
        self.connection = connection
        self.unsent = bytearray()
        self.scope = trio.CancelScope()


class TrioDriver(ClientDriver):
    """Runs a client in tasks of this nursery. `open_driver` makes it."""

    def __init__(
        self, core: ClientCore, nursery: trio.Nursery, open_stream: OpenStream | None
    ) -> None:
        super().__init__(core, trio.lowlevel.current_clock().current_time)
        self.nursery: trio.Nursery = nursery
        self._open_stream = open_stream
        self._streams: dict[ClientConnection, _Stream] = {}
        self._has_new_calls = Wakeup()
        self._timer = trio.CancelScope()
        self._sender_count = 0
        self._has_sent_all = trio.lowlevel.ParkingLot()
        nursery.start_soon(self._run_submit_loop)
        nursery.start_soon(self._run_timer)

    async def run(self, call: RemoteCall[R]) -> R:
        """Make a call, and return its result."""
        await self.wait(call)
        if is_large_answer(call.answer):  # this loop may also run a server
            if call.writes:
                return await decode_command_result(call.result)
            return await trio.to_thread.run_sync(call.result)
        return call.result()

    async def wait(self, call: RemoteCall[Any]) -> None:
        """Make a call, and wait until it has finished."""
        if self._core.is_closed:
            raise closed(in_doubt=False)

        def abort(_: object) -> trio.lowlevel.Abort:
            self._core.cancel(call)
            call.waiter = None
            self._has_new_calls.wake()  # the core may have a cancellation to send
            return trio.lowlevel.Abort.SUCCEEDED

        call.waiter = trio.lowlevel.current_task()
        self._new_calls.append(call)
        self._has_new_calls.wake()
        await trio.lowlevel.wait_task_rescheduled(abort)

    def close(self) -> None:
        """See `ClientDriver.close`."""
        self._core.close()
        self._submit_new_calls()
        self._advance()

    async def wait_sent(self) -> None:
        """Wait until all buffered bytes have been sent."""
        if self._sender_count:
            await self._has_sent_all.park()

    async def _run_submit_loop(self) -> None:
        while True:
            self._submit_new_calls()
            self._advance()
            await self._has_new_calls.wait()

    async def _run_timer(self) -> None:
        while True:
            with trio.CancelScope(deadline=self._timer_at) as self._timer:
                await trio.sleep_forever()
            self._on_timer()

    def _set_timer(self) -> None:
        self._timer.deadline = self._timer_at

    def _wake(self, call: RemoteCall[Any]) -> None:
        if call.waiter is not None:
            trio.lowlevel.reschedule(call.waiter)

    def _dial(self, dial: Dial) -> None:
        self.nursery.start_soon(self._connect_and_read, dial)

    def _disconnect(self, connection: ClientConnection) -> None:
        stream = self._streams.pop(connection)
        # A closing client first sends what is left; see `CLOSE_SECONDS`.
        if not (self._core.is_closed and connection.is_full):
            stream.scope.cancel()

    def _transmit(self, connection: ClientConnection, data: bytes) -> None:
        stream = self._streams[connection]
        if unsent := (encrypt_for if connection.is_full else send_now)(stream.stream, data):
            stream.unsent += unsent
            if not connection.is_full:
                connection.is_full = True
                self._sender_count += 1
                self.nursery.start_soon(self._drain, stream)

    async def _drain(self, stream: _Stream) -> None:
        with suppress(trio.BrokenResourceError, trio.ClosedResourceError):  # the reader reports it
            while stream.unsent:
                data, stream.unsent = stream.unsent, bytearray()
                await raw_stream(stream.stream).send_all(data)
            stream.connection.is_full = False
        self._sender_count -= 1
        if not self._sender_count:
            self._has_sent_all.unpark_all()
        self._advance()

    async def _handshake(self, stream: trio.abc.Stream, server: Address) -> _Stream:
        connection = self._core.new_connection(server)
        while connection.hello_reply is None:
            await stream.send_all(connection.take_output())
            connection.receive(await _receive(stream))
        return _Stream(stream, connection)

    async def _connect_and_read(self, dial: Dial) -> None:
        try:
            stream = await on_trio.dial(
                dial.dialer, self._handshake, self.nursery, open_stream=self._open_stream
            )
        except DialError as error:
            self._core.dial_failed(dial, error, self._now())
            self._advance()
            return
        self._streams[stream.connection] = stream
        self._core.connected(dial, stream.connection, self._now())
        async with stream.stream:
            with stream.scope:
                while True:
                    self._advance()
                    data = await _receive(stream.stream)
                    self._core.received(stream.connection, data, self._now())
                    if not data and self._core.is_closed:  # nobody is left to hang up
                        return


async def _receive(stream: trio.abc.Stream) -> bytes:
    """Return the next bytes; none if the stream has ended or was reset."""
    try:
        return await receive_next(stream)
    except (OSError, trio.BrokenResourceError, trio.ClosedResourceError):
        return b""


@asynccontextmanager
async def open_driver(
    core: ClientCore, open_stream: OpenStream | None
) -> AsyncIterator[TrioDriver]:
    """Run a client until the block exits. It still works while a cancelled block cleans up."""
    async with shielded_tasks() as nursery:
        driver = TrioDriver(core, nursery, open_stream)
        try:
            yield driver
        finally:
            driver.close()
            with trio.move_on_after(CLOSE_SECONDS, shield=True):
                await driver.wait_sent()
