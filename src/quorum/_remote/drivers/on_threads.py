"""A client for threads, in which the callers themselves write to the socket and read from it.

One of the waiting callers is the *reader*: it waits for the sockets, and wakes the others when
their responses arrive, so a lone caller needs no other thread for a call. A timer thread sends
keepalives and tracks the membership, even while there are no calls. One lock guards everything, and
nobody waits for the network while holding it.
"""

from __future__ import annotations

import socket
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from math import inf
from threading import Event, Lock, Thread, get_ident
from time import monotonic
from typing import Any, Final, TypeVar

from quorum._remote.core.choice import Dial
from quorum._remote.core.client import ClientCore
from quorum._remote.core.connection import CHECK_SECONDS, ClientConnection
from quorum._remote.core.requests import RemoteCall
from quorum._remote.drivers.base import ClientDriver
from quorum.errors import Indeterminate
from quorumkit._bridge.from_threads import seconds_left, timed_out
from quorumkit._dialler import DialError, on_threads
from quorumkit._net.addresses import Address
from quorumkit._net.streams import READ_BYTES
from quorumkit._system import acquire, wait_for_sockets

R = TypeVar("R")
T = TypeVar("T")

CLOSE_SECONDS: Final = 0.25
"""The time for which `close` waits for the lock. A signal handler that closes the client may have
interrupted the thread that holds it."""


class _Socket:
    """The socket of one connection, and the bytes that it has not taken yet."""

    def __init__(self, connected: socket.socket, connection: ClientConnection) -> None:
        self.socket, self.connection = connected, connection
        self.unsent = bytearray()

    def close(self) -> None:
        self.socket.close()

    def send_unsent(self) -> None:
        with suppress(OSError):  # it is full, or it is broken and the next read says so
            del self.unsent[: self.socket.send(self.unsent)]
        self.connection.is_full = bool(self.unsent)

    def receive(self) -> bytes | None:
        """Return None if nothing has arrived, and empty bytes at end of file."""
        try:
            return self.socket.recv(READ_BYTES)
        except BlockingIOError:
            return None
        except OSError:
            return b""


class ThreadDriver(ClientDriver):
    """Runs a client in the threads of its callers. It starts nothing before the first call."""

    def __init__(self, new_core: Callable[[], ClientCore]) -> None:
        super().__init__(new_core(), monotonic)
        self._new_core = new_core
        self._lock = Lock()
        self._sockets: dict[ClientConnection, _Socket] = {}
        self._calls: dict[int, RemoteCall[Any]] = {}
        """The call of each thread that is inside `run`."""
        self._threads: set[int] = set()
        """The threads inside `run`. Unlike `_calls`, it is set before a thread takes the lock."""
        self._woken: set[RemoteCall[Any]] = set()
        """Calls that are over, and whose threads have not left yet. The last of these threads
        submits the new calls, so that the threads that were answered together share a batch."""
        self._reader: RemoteCall[Any] | None = None
        self._is_reader_asleep = self._is_closing = False
        self._doorbell: tuple[socket.socket, socket.socket] | None = None
        """A byte that is sent to the second socket wakes the reader."""
        self._timer_changed = Event()

    @property
    def is_in_this_thread(self) -> bool:
        """True in a signal handler that has interrupted a call. It must not call `run`."""
        return get_ident() in self._threads

    def run(self, call: RemoteCall[R]) -> R:
        """Make a call, and return its result. `fail_after` applies."""
        call.waiter = Lock()
        call.waiter.acquire()
        try:
            self._threads.add(get_ident())
            self._locked(self._begin, call)
            self._wait(call)
            self._locked(self._leave, call)
        except BaseException:  # also KeyboardInterrupt, even from within `_leave`
            self._locked(self._leave, call)
            raise
        finally:
            self._threads.discard(get_ident())
        return call.result()

    def close(self) -> None:
        """See `ClientDriver.close`."""
        self._is_closing = True
        if self._lock.acquire(timeout=CLOSE_SECONDS):
            try:
                self._advance()
            finally:
                self._lock.release()
        self._timer_changed.set()

    def _locked(self, function: Callable[[T], None], argument: T) -> None:
        """Call a function with the lock, in the thread of a caller."""
        with self._lock:
            try:
                function(argument)
            except BaseException:
                self._start_afresh()
                raise

    def _start_afresh(self) -> None:
        """Replace the core after an exception, such as a `KeyboardInterrupt`, inside the lock.

        A signal handler can raise between any two lines, so the old core may be inconsistent. Reads
        are sent again, and writes that were under way become `Indeterminate`.
        """
        self._core, self._new_calls = self._new_core(), []
        for connection in list(self._sockets):
            self._hang_up(connection)
        for call in self._calls.values():
            call.request = None
            if call.writes and not call.is_over:
                call.error = Indeterminate("a signal has interrupted the client in another thread")
                call.is_over = True
            if call.is_over:
                self._wake(call)
            else:
                self._new_calls.append(call)
        self._timer_changed.set()

    def _advance(self) -> None:
        if self._is_closing and not self._core.is_closed:
            self._core.close()
        super()._advance()

    # The callers.

    def _begin(self, call: RemoteCall[Any]) -> None:
        self._calls[get_ident()] = call
        if self._doorbell is None and not self._is_closing:
            self._doorbell = socket.socketpair()
            for end in self._doorbell:
                end.setblocking(False)
            Thread(target=self._keep_time, name="quorum client", daemon=True).start()
        self._reader = self._reader or call
        self._new_calls.append(call)
        if not self._woken:
            self._submit_new_calls()
            self._advance()

    def _wait(self, call: RemoteCall[Any]) -> None:
        while not call.is_over:
            if (seconds := seconds_left()) <= 0:
                raise timed_out(writes=call.writes)
            if self._reader is call:
                self._read(seconds)
            else:
                acquire(call.waiter, seconds)

    def _leave(self, call: RemoteCall[Any]) -> None:
        self._calls.pop(get_ident(), None)
        self._woken.discard(call)
        was_cancelled = not call.is_over
        if was_cancelled:
            self._core.cancel(call)
        if self._reader is call:
            waiting = (other for other in self._calls.values() if not other.is_over)
            self._reader, self._is_reader_asleep = next(waiting, None), False
            if self._reader is not None:
                _release(self._reader.waiter)
        if was_cancelled or (self._new_calls and not self._woken):
            self._submit_new_calls()
            self._advance()

    def _wake(self, call: RemoteCall[Any]) -> None:
        self._woken.add(call)
        if call is self._reader:
            self._ring()
        else:
            _release(call.waiter)

    # The sockets.

    def _read(self, seconds: float) -> None:
        """Wait until a socket is ready or the doorbell rings, and then serve the sockets."""
        with self._lock:
            if self._doorbell is None or self._reader in self._woken:
                return
            doorbell, sockets = self._doorbell[0], self._sockets.values()
            to_read = [doorbell, *(each.socket for each in sockets)]
            to_write = [each.socket for each in sockets if each.unsent]
            self._is_reader_asleep = True
        wait_for_sockets(to_read, to_write, min(seconds, CHECK_SECONDS))
        self._locked(self._after_sleep, doorbell)

    def _after_sleep(self, doorbell: socket.socket) -> None:
        if not self._is_reader_asleep:
            with suppress(OSError):
                doorbell.recv(READ_BYTES)
        self._is_reader_asleep = False
        self._serve_sockets()
        self._advance()

    def _ring(self) -> None:
        """Wake the reader, because its call is over or the sockets have changed."""
        if self._is_reader_asleep and self._doorbell is not None:
            self._is_reader_asleep = False
            with suppress(OSError):
                self._doorbell[1].send(b"!")

    def _serve_sockets(self) -> None:
        for each in self._sockets.values():
            if each.unsent:
                each.send_unsent()
            if (data := each.receive()) is not None:
                self._core.received(each.connection, data, self._now())

    def _transmit(self, connection: ClientConnection, data: bytes) -> None:
        each = self._sockets[connection]
        each.unsent += data
        each.send_unsent()
        if each.unsent:
            self._ring()

    def _hang_up(self, connection: ClientConnection) -> None:
        if each := self._sockets.pop(connection, None):
            self._ring()
            each.close()

    def _dial(self, dial: Dial) -> None:
        connect = partial(self._connect, self._core, dial)
        Thread(target=connect, name="quorum client", daemon=True).start()

    def _connect(self, core: ClientCore, dial: Dial) -> None:
        try:
            new = on_threads.dial(dial.dialler, self._shake_hands)
        except DialError as error:
            with self._lock:
                core.dial_failed(dial, error, self._now())
                self._advance()
            return
        with self._lock:
            if core is not self._core:  # see `_start_afresh`
                new.close()
                return
            self._sockets[new.connection] = new
            core.connected(dial, new.connection, self._now())
            self._ring()
            self._advance()

    def _shake_hands(self, connected: socket.socket, server: Address) -> _Socket:
        connection = self._core.new_connection(server)
        while connection.greeting is None:
            connected.sendall(connection.take_output())
            data = b""
            with suppress(ConnectionResetError):
                data = connected.recv(READ_BYTES)
            connection.receive(data)
        connected.setblocking(False)
        return _Socket(connected, connection)

    # The timer thread.

    def _set_timer(self) -> None:
        self._timer_changed.set()

    def _keep_time(self) -> None:
        while not self._core.is_closed:
            seconds = self._timer_at - self._now()
            self._timer_changed.wait(None if seconds == inf else seconds)
            with self._lock:
                self._serve_sockets()
                self._submit_new_calls()
                self._on_timer()
                self._timer_changed.clear()
                if self._is_closing:  # `close` may have set the event just before it was cleared
                    self._advance()
        with self._lock:
            doorbell, self._doorbell = self._doorbell, None
            for end in doorbell or ():
                end.close()


def _release(waiter: Lock) -> None:
    with suppress(RuntimeError):  # it was released before, and its thread has not run yet
        waiter.release()
