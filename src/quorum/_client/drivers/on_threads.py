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

from quorum._client.core.choice import Dial
from quorum._client.core.client import ClientCore
from quorum._client.core.connection import CHECK_SECONDS, ClientConnection
from quorum._client.core.requests import RemoteCall
from quorum._client.drivers.base import ClientDriver
from quorum.errors import Indeterminate
from quorumkit._bridge.from_threads import seconds_left, timed_out
from quorumkit._dialer import DialError, on_threads
from quorumkit._net.addresses import Address
from quorumkit._net.streams import READ_BYTES
from quorumkit._system import acquire, wait_for_sockets

R = TypeVar("R")
T = TypeVar("T")

CLOSE_SECONDS: Final = 0.25
"""The time for which `close` waits for the lock. A signal handler that closes the client may have
interrupted the thread that holds it."""


class _Socket:
    """The socket of one connection, and its unsent bytes."""

    def __init__(self, connected: socket.socket, connection: ClientConnection) -> None:
        self.socket = connected
        self.connection = connection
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
        self._completed_calls: set[RemoteCall[Any]] = set()
        """Calls that are over, and whose threads have not left yet. The last of these threads
        submits the new calls, so that the threads that were answered together share a batch."""
        self._reader_call: RemoteCall[Any] | None = None
        self._is_reader_asleep = self._is_closing = False
        self._wakeup_sockets: tuple[socket.socket, socket.socket] | None = None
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
            self._call_with_lock(self._start_call, call)
            self._wait(call)
            self._call_with_lock(self._finish_call, call)
        except BaseException:  # also KeyboardInterrupt, even from within `_finish_call`
            self._call_with_lock(self._finish_call, call)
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

    def _call_with_lock(self, function: Callable[[T], None], argument: T) -> None:
        """Call a function with the lock, in the thread of a caller."""
        with self._lock:
            try:
                function(argument)
            except BaseException:
                self._reset_core()
                raise

    def _reset_core(self) -> None:
        """Replace the core after an exception, such as a `KeyboardInterrupt`, inside the lock.

        A signal handler can raise between any two lines, so the old core may be inconsistent. Reads
        are sent again, and writes that were under way become `Indeterminate`.
        """
        self._core = self._new_core()
        self._new_calls = []
        for connection in list(self._sockets):
            self._disconnect(connection)
        for call in self._calls.values():
            call.request = None
            if call.writes and not call.is_done:
                call.error = Indeterminate("a signal has interrupted the client in another thread")
                call.is_done = True
            if call.is_done:
                self._wake(call)
            else:
                self._new_calls.append(call)
        self._timer_changed.set()

    def _advance(self) -> None:
        if self._is_closing and not self._core.is_closed:
            self._core.close()
        super()._advance()

    # The callers.

    def _start_call(self, call: RemoteCall[Any]) -> None:
        self._calls[get_ident()] = call
        if self._wakeup_sockets is None and not self._is_closing:
            self._wakeup_sockets = socket.socketpair()
            for end in self._wakeup_sockets:
                end.setblocking(False)
            Thread(target=self._run_timer, name="quorum client", daemon=True).start()
        self._reader_call = self._reader_call or call
        self._new_calls.append(call)
        if not self._completed_calls:
            self._submit_new_calls()
            self._advance()

    def _wait(self, call: RemoteCall[Any]) -> None:
        while not call.is_done:
            if (seconds := seconds_left()) <= 0:
                raise timed_out(writes=call.writes)
            if self._reader_call is call:
                self._read(seconds)
            else:
                acquire(call.waiter, seconds)

    def _finish_call(self, call: RemoteCall[Any]) -> None:
        self._calls.pop(get_ident(), None)
        self._completed_calls.discard(call)
        was_cancelled = not call.is_done
        if was_cancelled:
            self._core.cancel(call)
        if self._reader_call is call:
            waiting = (other for other in self._calls.values() if not other.is_done)
            self._reader_call = next(waiting, None)
            self._is_reader_asleep = False
            if self._reader_call is not None:
                _release(self._reader_call.waiter)
        if was_cancelled or (self._new_calls and not self._completed_calls):
            self._submit_new_calls()
            self._advance()

    def _wake(self, call: RemoteCall[Any]) -> None:
        self._completed_calls.add(call)
        if call is self._reader_call:
            self._wake_reader()
        else:
            _release(call.waiter)

    # The sockets.

    def _read(self, seconds: float) -> None:
        """Wait until a socket is ready or `_wake_reader` is called, and then serve the sockets."""
        with self._lock:
            if self._wakeup_sockets is None or self._reader_call in self._completed_calls:
                return
            wakeup = self._wakeup_sockets[0]
            sockets = self._sockets.values()
            to_read = [wakeup, *(sock.socket for sock in sockets)]
            to_write = [sock.socket for sock in sockets if sock.unsent]
            self._is_reader_asleep = True
        wait_for_sockets(to_read, to_write, min(seconds, CHECK_SECONDS))
        self._call_with_lock(self._after_select, wakeup)

    def _after_select(self, wakeup: socket.socket) -> None:
        if not self._is_reader_asleep:
            with suppress(OSError):
                wakeup.recv(READ_BYTES)
        self._is_reader_asleep = False
        self._serve_sockets()
        self._advance()

    def _wake_reader(self) -> None:
        """Wake the reader, because its call is over or the sockets have changed."""
        if self._is_reader_asleep and self._wakeup_sockets is not None:
            self._is_reader_asleep = False
            with suppress(OSError):
                self._wakeup_sockets[1].send(b"!")

    def _serve_sockets(self) -> None:
        for sock in self._sockets.values():
            if sock.unsent:
                sock.send_unsent()
            if (data := sock.receive()) is not None:
                self._core.received(sock.connection, data, self._now())

    def _transmit(self, connection: ClientConnection, data: bytes) -> None:
        sock = self._sockets[connection]
        sock.unsent += data
        sock.send_unsent()
        if sock.unsent:
            self._wake_reader()

    def _disconnect(self, connection: ClientConnection) -> None:
        if sock := self._sockets.pop(connection, None):
            self._wake_reader()
            sock.close()

    def _dial(self, dial: Dial) -> None:
        connect = partial(self._connect, self._core, dial)
        Thread(target=connect, name="quorum client", daemon=True).start()

    def _connect(self, core: ClientCore, dial: Dial) -> None:
        try:
            new = on_threads.dial(dial.dialer, self._handshake)
        except DialError as error:
            with self._lock:
                core.dial_failed(dial, error, self._now())
                self._advance()
            return
        with self._lock:
            if core is not self._core:  # see `_reset_core`
                new.close()
                return
            self._sockets[new.connection] = new
            core.connected(dial, new.connection, self._now())
            self._wake_reader()
            self._advance()

    def _handshake(self, connected: socket.socket, server: Address) -> _Socket:
        connection = self._core.new_connection(server)
        while connection.hello_reply is None:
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

    def _run_timer(self) -> None:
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
            wakeup, self._wakeup_sockets = self._wakeup_sockets, None
            for end in wakeup or ():
                end.close()


def _release(waiter: Lock) -> None:
    with suppress(RuntimeError):  # it was released before, and its thread has not run yet
        waiter.release()
