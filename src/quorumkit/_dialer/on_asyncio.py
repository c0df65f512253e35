"""Dialing under asyncio."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TypeVar

from quorumkit._dialer.on_threads import start_lookup
from quorumkit._dialer.policy import Attempt, Closable, Dialer
from quorumkit._net.addresses import Address

T = TypeVar("T", bound=Closable)


async def dial(dialer: Dialer, handshake: Callable[[socket.socket, Address], Awaitable[T]]) -> T:
    """Connect to one of the dialer's servers, and return the result of the handshake.

    Args:
        dialer: the servers, and what is known about them.
        handshake: gets a connected socket for `loop.create_connection(sock=...)`, and the server
            as the dialer was given it. Several may run concurrently. It owns the socket, so it
            closes its transport if it fails or is cancelled. A result that comes too late is
            closed.

    Raises:
        DialError: each address was tried once, and none responded.

    """
    loop = asyncio.get_running_loop()
    changed = asyncio.Event()

    def wake_from_thread() -> None:
        with suppress(RuntimeError):  # the loop was closed during the lookup
            loop.call_soon_threadsafe(changed.set)

    race = dialer.race(loop.time(), wake_from_thread)
    running: dict[Attempt, asyncio.Task[T]] = {}
    for lookup in race.lookups:
        start_lookup(lookup)  # `asyncio.run` would wait for a thread of `loop.getaddrinfo`
    try:
        while True:
            changed.clear()
            for ended in [attempt for attempt, task in running.items() if task.done()]:
                try:
                    result = running.pop(ended).result()
                except Exception as error:  # noqa: BLE001 - the race raises unexpected ones
                    race.failed(ended, error)
                else:
                    dialer.note_success(ended)
                    return result
            if attempt := race.advance(loop.time()):
                running[attempt] = loop.create_task(_run_attempt(attempt, handshake))
                running[attempt].add_done_callback(lambda _task: changed.set())
            with suppress(TimeoutError):
                async with asyncio.timeout_at(race.deadline):
                    await changed.wait()
    finally:
        for loser in running.values():
            loser.cancel()
            loser.add_done_callback(_close_loser)


async def _run_attempt(
    attempt: Attempt, handshake: Callable[[socket.socket, Address], Awaitable[T]]
) -> T:
    new = socket.socket(socket.AF_INET6 if ":" in attempt.address[0] else socket.AF_INET)
    try:
        new.setblocking(False)
        new.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        await asyncio.get_running_loop().sock_connect(new, attempt.address)
    except BaseException:
        new.close()
        raise
    return await handshake(new, attempt.server)


def _close_loser(loser: asyncio.Task[T]) -> None:
    if not loser.cancelled() and loser.exception() is None:
        loser.result().close()
