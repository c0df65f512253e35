"""A client driver that runs directly on the application's asyncio loop, with no extra thread."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from contextlib import suppress
from contextvars import Context
from functools import partial
from typing import Any, TypeVar

from quorum._client.core.choice import CONNECTION_ERRORS, Dial
from quorum._client.core.client import ClientCore
from quorum._client.core.connection import ClientConnection
from quorum._client.core.requests import RemoteCall
from quorum._client.drivers.base import ClientDriver
from quorum._objects.batch_format import BATCH_CALLS_MAX
from quorum._objects.large_results import is_large_answer
from quorumkit._dialer import DialError, on_asyncio
from quorumkit._net.addresses import Address
from quorumkit._net.streams import READ_BYTES

R = TypeVar("R")


class _Protocol(asyncio.BufferedProtocol):
    """One connection. It performs the handshake itself, until the driver replaces `on_data`."""

    transport: asyncio.Transport

    def __init__(self, connection: ClientConnection, on_writable: Callable[[], None]) -> None:
        self.connection = connection
        self._on_writable = on_writable
        self.on_data: Callable[[bytes], None] = self._handshake
        """Called with the bytes from the server, and with empty bytes when the connection ends."""
        self.handshake_done = asyncio.Event()
        self.failure: Exception | None = None
        self._buffer = memoryview(bytearray(READ_BYTES))

    def close(self) -> None:
        self.transport.abort()

    def connection_made(self, transport: Any) -> None:
        self.transport = transport
        transport.set_write_buffer_limits(0)
        transport.write(self.connection.take_output())

    def connection_lost(self, _error: Exception | None) -> None:
        self.on_data(b"")

    def get_buffer(self, _size: int) -> memoryview:
        return self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        self.on_data(bytes(self._buffer[:nbytes]))

    def pause_writing(self) -> None:
        self.connection.is_full = True

    def resume_writing(self) -> None:
        self.connection.is_full = False
        asyncio.get_running_loop().call_soon(self._on_writable)

    def _handshake(self, data: bytes) -> None:
        try:
            self.connection.receive(data)
            self.transport.write(self.connection.take_output())
        except (OSError, *CONNECTION_ERRORS) as error:
            self.failure = self.failure or error
        if self.failure or self.connection.hello_reply:
            self.handshake_done.set()


class AsyncioDriver(ClientDriver):
    """Runs a client in callbacks of one loop. It starts nothing before the first call."""

    def __init__(self, core: ClientCore, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__(core, loop.time)
        self.loop = loop
        self._protocols: dict[ClientConnection, _Protocol] = {}
        self._dials: set[asyncio.Task[None]] = set()
        self._timer: asyncio.TimerHandle | None = None

    async def run(self, call: RemoteCall[R]) -> R:
        """Make a call, and return its result."""
        call.waiter = self.loop.create_future()
        self._new_calls.append(call)
        if len(self._new_calls) == 1:
            self.loop.call_soon(self._flush_new_calls)
        elif len(self._new_calls) == BATCH_CALLS_MAX:
            # Send a full batch now, so that the server works while the next one fills.
            self._flush_new_calls()
        try:
            await call.waiter
        except asyncio.CancelledError:
            self._core.cancel(call)
            self._advance()
            raise
        if is_large_answer(call.answer) and not call.writes:  # the loop may have leases to renew
            return await asyncio.to_thread(call.result)
        return call.result()

    def close(self) -> None:
        """See `ClientDriver.close`."""
        with suppress(RuntimeError):  # the loop is closed, so no task waits
            self.loop.call_soon_threadsafe(self._close_in_loop)

    def _close_in_loop(self) -> None:
        self._core.close()
        self._advance()
        for pending in (self._timer, *self._dials):
            if pending is not None:
                pending.cancel()

    def _flush_new_calls(self) -> None:
        # A task that was cancelled in this turn has not run its `except` clause yet.
        self._new_calls = [call for call in self._new_calls if not call.waiter.cancelled()]
        self._submit_new_calls()
        self._advance()

    def _set_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self.loop.call_at(self._timer_at, self._on_timer, context=Context())

    def _wake(self, call: RemoteCall[Any]) -> None:
        if not call.waiter.done():
            call.waiter.set_result(None)

    def _transmit(self, connection: ClientConnection, data: bytes) -> None:
        transport = self._protocols[connection].transport
        if not transport.is_closing():  # otherwise `connection_lost` is about to be called
            transport.write(data)

    def _disconnect(self, connection: ClientConnection) -> None:
        self._protocols.pop(connection).close()

    def _dial(self, dial: Dial) -> None:
        task = self.loop.create_task(self._connect(dial), context=Context())
        self._dials.add(task)
        task.add_done_callback(self._dials.discard)

    async def _connect(self, dial: Dial) -> None:
        try:
            protocol = await on_asyncio.dial(dial.dialer, self._handshake)
        except DialError as error:
            self._core.dial_failed(dial, error, self._now())
        except asyncio.CancelledError:  # perhaps by an application that cancels all tasks
            self._core.dial_failed(dial, DialError("the dial was cancelled"), self._now())
            raise
        else:
            self._protocols[protocol.connection] = protocol
            protocol.on_data = partial(self._receive, protocol.connection)
            self._core.connected(dial, protocol.connection, self._now())
            if protocol.failure is not None:  # the connection broke between its handshake and now
                protocol.on_data(b"")
        self._advance()

    async def _handshake(self, connected: socket.socket, server: Address) -> _Protocol:
        protocol = _Protocol(self._core.new_connection(server), self._advance)
        await self.loop.create_connection(lambda: protocol, sock=connected)
        try:
            await protocol.handshake_done.wait()
            if protocol.failure is not None:
                raise protocol.failure  # noqa: TRY301 - closed like after a cancellation
        except BaseException:
            protocol.close()
            raise
        return protocol

    def _receive(self, connection: ClientConnection, data: bytes) -> None:
        self._core.received(connection, data, self._now())
        self._advance()
