"""Dialing under trio."""

from __future__ import annotations

import socket
from collections.abc import Awaitable, Callable
from typing import Any, TypeAlias, TypeVar

import trio

from quorumkit._dialer.policy import Attempt, Dialer, Lookup
from quorumkit._errors import first_error
from quorumkit._net.addresses import Address, format_address
from quorumkit._tasks.nursery import background_tasks
from quorumkit._tasks.wakeup import Wakeup

T = TypeVar("T")

OpenStream: TypeAlias = Callable[[str], Awaitable[trio.abc.Stream]]
"""Connects to `host:port` over a transport of the user, or raises `OSError`."""


async def dial(
    dialer: Dialer,
    handshake: Callable[[Any, Address], Awaitable[T]],
    nursery: trio.Nursery,
    *,
    source: str | None = None,
    open_stream: OpenStream | None = None,
) -> T:
    """Connect to one of the dialer's servers, and return the result of the handshake.

    Args:
        dialer: the servers, and what is known about them.
        handshake: receives a new stream, and the server as it was passed to the dialer. Several
            may run concurrently, so it should change no shared state. All streams but the winner's
            are closed.
        nursery: runs the lookups, which may outlast this call.
        source: the local IP address from which to connect, or None for any.
        open_stream: replaces TCP and its lookups. Without it, each stream is a `SocketStream`.

    Raises:
        DialError: each address was tried once, and none responded.

    """
    wakeup = Wakeup()
    race = dialer.race(trio.current_time(), wakeup.wake)
    streams: dict[Attempt, trio.abc.Stream] = {}
    results: dict[Attempt, T] = {}

    async def run(attempt: Attempt) -> None:
        try:
            if open_stream is None:
                streams[attempt] = await _connect(attempt.address, source)
            else:
                streams[attempt] = await open_stream(format_address(attempt.server))
            results[attempt] = await handshake(streams[attempt], attempt.server)
        except trio.BrokenResourceError as error:
            race.failed(attempt, ConnectionError(str(error)))
        except Exception as error:  # noqa: BLE001 - the race raises those that it does not expect
            race.failed(attempt, error)
        wakeup.wake()

    for lookup in race.lookups:
        if open_stream is None:
            nursery.start_soon(_resolve, lookup)
        else:
            lookup.answer.set_result([lookup.server[0]])
    try:
        async with background_tasks() as attempts:
            while not results:
                if attempt := race.advance(trio.current_time()):
                    attempts.start_soon(run, attempt)
                with trio.move_on_at(race.deadline):
                    await wakeup.wait()
        winner = next(iter(results))
        dialer.note_success(winner)
        del streams[winner]
        return results[winner]
    finally:
        with trio.CancelScope(shield=True):
            for stream in streams.values():
                await trio.aclose_forcefully(stream)


async def look_up(server: Address) -> list[str]:
    """Return the IP addresses of a server's host, or raise `OSError`."""
    found = await trio.socket.getaddrinfo(*server, type=socket.SOCK_STREAM)
    return [str(entry[4][0]) for entry in found]


async def _resolve(lookup: Lookup) -> None:
    try:
        lookup.answer.set_result(await look_up(lookup.server))
    except OSError as error:
        lookup.answer.set_exception(error)


async def _connect(address: Address, source: str | None) -> trio.SocketStream:
    try:
        return await trio.open_tcp_stream(*address, local_address=source)
    except OSError as error:  # trio's message is "all attempts failed", and its cause says why
        raise first_error(error.__cause__ or error) from None
