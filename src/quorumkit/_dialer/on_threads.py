"""Dialing with blocking sockets. Each attempt and each lookup has a short-lived thread."""

from __future__ import annotations

import socket
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from typing import TypeVar

from quorumkit._dialer.policy import Attempt, Closable, Dialer, DialError, Lookup
from quorumkit._net.addresses import Address

T = TypeVar("T", bound=Closable)
R = TypeVar("R")


def dial(
    dialer: Dialer,
    handshake: Callable[[socket.socket, Address], T],
    *,
    timeout: float = float("inf"),
) -> T:
    """Connect to one of the dialer's servers, and return the result of the handshake.

    Args:
        dialer: the servers, and what is known about them.
        handshake: receives a new socket, set to the per-attempt timeout, and the server as it was
            passed to the dialer. Several may run concurrently, each in a thread. It closes the
            socket if it fails after wrapping it in TLS. A result that comes too late is closed.
        timeout: seconds after which the caller gives up.

    Raises:
        DialError: each address was tried once and none responded, or the timeout expired.

    """
    changed = threading.Event()
    deadline = time.monotonic() + timeout
    race = dialer.race(time.monotonic(), changed.set)
    running: dict[Attempt, Future[T]] = {}
    for lookup in race.lookups:
        start_lookup(lookup)
    try:
        while True:
            changed.clear()
            for ended in [attempt for attempt, result in running.items() if result.done()]:
                try:
                    result = running.pop(ended).result()
                except Exception as error:  # noqa: BLE001 - the race raises unexpected ones
                    race.failed(ended, error)
                else:
                    dialer.note_success(ended)
                    return result
            now = time.monotonic()
            if attempt := race.advance(now):
                running[attempt] = _start_attempt(attempt, handshake, dialer.seconds)
                running[attempt].add_done_callback(lambda _result: changed.set())
            if now >= deadline:
                raise DialError(dialer.problems)
            changed.wait(min(race.deadline, deadline) - now)
    finally:
        for loser in running.values():
            loser.add_done_callback(_close_loser)


def start_lookup(lookup: Lookup) -> None:
    """Run a lookup in a thread that does not prevent the program from exiting."""

    def look_up() -> list[str]:
        found = socket.getaddrinfo(*lookup.server, type=socket.SOCK_STREAM)
        return [str(entry[4][0]) for entry in found]

    _start_thread(look_up, lookup.answer)


def _start_attempt(
    attempt: Attempt, handshake: Callable[[socket.socket, Address], T], seconds: float
) -> Future[T]:
    def connect() -> T:
        connected = socket.create_connection(attempt.address, seconds)
        try:
            connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            return handshake(connected, attempt.server)
        except BaseException:
            connected.close()
            raise

    return _start_thread(connect, Future())


def _start_thread(function: Callable[[], R], result: Future[R]) -> Future[R]:
    def run() -> None:
        try:
            result.set_result(function())
        except Exception as error:  # noqa: BLE001 - whoever asks for the result gets it
            result.set_exception(error)

    threading.Thread(target=run, name="quorumkit dialer", daemon=True).start()
    return result


def _close_loser(loser: Future[T]) -> None:
    if loser.exception() is None:
        with suppress(OSError):
            loser.result().close()
