"""Patroni's keys: in a Raft server inside this process, or behind a client for `patronictl`."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from math import inf
from threading import Lock
from typing import Any, TypeVar

import trio

import quorum
from quorum import Indeterminate, QuorumError, Replica, Server, Stopped
from quorum.batteries import Change, Changes, ChangesLost, Leases
from quorum.lowlevel import open_replica
from quorum_patroni.settings import server_addresses, server_settings, tls_settings
from quorumkit import Ended, Facade, ThreadCallers, background_tasks, open_facade

T = TypeVar("T")

CLIENT_SECONDS = 5.0
"""The timeout of `patronictl`."""


class Store:
    """Runs requests for Patroni's threads. A server that has failed is started again.

    Args:
        section: the section `quorum` of Patroni's configuration.
        on_change: called in the trio thread for each change of a key.

    """

    def __init__(
        self, section: Mapping[str, Any], on_change: Callable[[Change[str]], None]
    ) -> None:
        self._section = section
        self._on_change = on_change
        self._lock = Lock()
        self._leases = self._open()

    def call(self, request: Callable[[Any], Awaitable[T]], seconds: float) -> T:
        """Run `request(leases)`. Raise a `QuorumError` if it fails or takes over `seconds`."""
        with self._lock:
            if self._leases.callers.portal.ended:
                self.close()
                self._leases = self._open()
            leases = self._leases

        async def in_time() -> T:
            with trio.move_on_after(seconds):
                if isinstance(leases.inner, Replica):  # a retry would notice a new leader later
                    await leases.inner.server.wait_leader()
                return await request(leases.inner)
            text = f"no majority of the Raft servers answered within {seconds:g} s"
            if isinstance(leases.inner, Replica):
                now = leases.inner.server.statistics()
                text += f"; voters: {', '.join(now.members.voters) or 'none'}"
                text += f"; no answer from: {', '.join(now.silent) or 'not known yet'}"
            raise Indeterminate(text)

        return leases.callers.run(in_time)

    def avoid_leadership(self) -> None:
        """Start transferring Raft leadership to another server, if this server is the leader."""
        leases = self._leases.inner
        portal = self._leases.callers.portal
        if isinstance(leases, Replica) and leases.server.is_leader:
            portal.post(lambda _: portal.nursery.start_soon(_resign, leases.server), lambda _: None)
            portal.flush()

    def close(self) -> None:
        """Stop the server or the client."""
        with suppress(QuorumError, OSError):  # a server logs its failure when it happens
            self._leases.callers.opening.close()

    def _open(self) -> Facade[ThreadCallers, Any]:
        section = self._section
        manager: Any
        if section.get("patronictl"):
            servers = server_addresses(section)
            tls = tls_settings(section)
            secret: dict[str, Any] = {name: section.get(name) for name in ("secret", "secret_file")}
            manager = quorum.connect(
                servers, Leases[str], tls=tls, timeout=CLIENT_SECONDS, **secret
            )
        else:
            manager = self._serve()
        return open_facade(manager, Facade[ThreadCallers, Any], _stopped_error).open()

    @asynccontextmanager
    async def _serve(self) -> AsyncIterator[Replica[Leases[str]]]:
        settings = server_settings(self._section)
        await settings.check_cluster()
        parts = settings.parts()
        async with (
            open_replica(settings.name, Leases[str](), timeout=inf, **parts) as leases,
            background_tasks() as nursery,
        ):
            nursery.start_soon(self._report_changes, leases)
            nursery.start_soon(settings.join_cluster, leases.server, parts["links"])
            yield leases

    async def _report_changes(self, leases: Replica[Leases[str]]) -> None:
        while True:
            with suppress(ChangesLost):  # Patroni reads all keys in each of its cycles anyway
                async for change in Changes(leases):
                    self._on_change(change)


async def _resign(server: Server) -> None:
    with suppress(QuorumError):  # the next cycle of Patroni tries again
        await server.transfer_leadership()


def _stopped_error(error: Ended) -> Stopped:
    return Stopped(error.reason, in_doubt=error.in_doubt)
