"""A program's renewals and first registration, over the connection that `connect` has opened.

A server writes them for the program; see `catalog._agent.relay`. If it answers that it has done
nothing, the caller sends the ordinary command, for which `quorum` opens a second connection. The
server *folds* renewals: it briefly collects those of many programs, and writes them as one command.

A slow answer never causes the ordinary command to be sent. A renewal waits as long as its server
answers pings and has a leader. Otherwise it moves to another server, and closes the connection to
the first.
"""

from __future__ import annotations

from collections.abc import Callable
from copy import copy
from itertools import compress
from math import inf
from random import Random
from typing import Any, Final, TypeAlias

import trio
from attrs import Factory, define

from catalog._calls.protocol import RENEWALS_MAX, STAY_SECONDS_MAX, Relay
from catalog._cluster.rpc.connections import Connections
from catalog._cluster.rpc.errors import AgentSilent, Unreachable
from catalog._cluster.rpc.offers import AgentCall, call_of
from catalog._registry.instance_rules import BLOCK_TTL_SECONDS, Receipt
from catalog._registry.kept_instance import Renewal, Report
from catalog._registry.kept_rows import Holder
from catalog._registry.services.values import Service
from catalog.errors import (
    Indeterminate,
    NoLeader,
    NoServers,
    Overloaded,
    ProtocolError,
    QuorumError,
    Unavailable,
)
from quorumkit._dialer.policy import BACKOFF_MAX, BACKOFF_MIN
from quorumkit._net.addresses import Address
from quorumkit._tasks.backoff import pauses

Renewable: TypeAlias = Renewal | str
"""The renewal of a service's claim, or the holder ID of a kept row."""

GATHER_SECONDS: Final = 0.002
"""How long a request waits for this program's other renewals."""
DELAY_TTL_FRACTION: Final = 1 / 20
"""A renewal waits for a fold for at most this fraction of its TTL."""
DELAY_IDLE_FRACTION: Final = 1 / 4
"""Nor does it wait longer than this fraction of the time since the previous answer. So a loop that
sends one heartbeat after the other does not wait a tick for each."""
DELAY_TIMEOUT_FRACTION: Final = 1 / 4
"""Nor longer than this fraction of its timeout."""
SILENCE_TTL_FRACTION: Final = 1 / 3
"""A renewal leaves a server that is silent for this fraction of its TTL, within the next bounds."""
SILENCE_SECONDS_MIN: Final = 1.0
SILENCE_SECONDS_MAX: Final = BLOCK_TTL_SECONDS * SILENCE_TTL_FRACTION
STAY_SECONDS_MIN: Final = 2.0
"""How long a client stays with a new server. Until a renewal succeeds, this doubles with each move,
up to `STAY_SECONDS_MAX`: if all servers are overloaded or leaderless, further handshakes would only
delay their recovery."""
AVOID_SECONDS: Final = 60.0
"""How long a server that was left is tried last."""


@define
class _Request:
    """The renewals of one token that are sent together."""

    token: str
    ttl: float
    """The shortest of their TTLs."""
    items: list[Renewable] = Factory(list)
    renewed: set[Renewable] = Factory(set)
    """The items that the server has renewed."""
    error: QuorumError | None = None
    ended: trio.Event = Factory(trio.Event)

    @property
    def is_full(self) -> bool:
        """True if the request has as many renewals as a server accepts."""
        return len(self.items) >= RENEWALS_MAX


class RelayClient:
    """Sends the calls of `Relay` for one connection.

    Args:
        connections: the connections that `connect` has opened.
        addresses: returns the agents in the order of preference.
        demote: makes the client's other calls try an agent last.
        nursery: runs the requests.
        timeout: how long a renewal is retried, in seconds.
        random: the source of the pauses between attempts.

    """

    def __init__(
        self,
        connections: Connections,
        addresses: Callable[[], list[Address]],
        demote: Callable[[Address], None],
        nursery: trio.Nursery,
        *,
        timeout: float,
        random: Random,
    ) -> None:
        self._connections = connections
        self._addresses = addresses
        self._demote = demote
        self._nursery = nursery
        self._timeout = timeout
        self._random = random

        self.answered_at: float = -inf
        """When a server last answered a renewal."""
        self._open_requests: dict[str, _Request] = {}
        """The request that still accepts renewals, by token."""
        self._nearly_due = trio.lowlevel.ParkingLot()
        """The tasks in `sleep_until_due`, which renew early if they can join a request."""

        self._avoided_until: dict[Address, float] = {}
        self._stay_until = -inf
        """Before this time, the client does not leave its server."""
        self._stay_seconds = STAY_SECONDS_MIN

    async def begin(
        self, token: str, service: Service, datacenter: str, holder: Holder
    ) -> Receipt | None:
        """Write a block's first claim through the relay, and return the receipt.

        Return `None` if the relay has declined or failed. The caller must then send
        `KeptServices.register`.
        """
        call = call_of(Relay.begin, (service, datacenter, holder), {}, token)
        try:
            receipt: Receipt | None = await self._send_once(call, BLOCK_TTL_SECONDS)
        except QuorumError:
            return None
        return receipt

    async def report(self, token: str, renewal: Renewal, report: Report, ttl: float) -> bool:
        """Write a block's new status through the relay. Return false if nothing was written.

        If this raises, the status may still be applied until the block has written its claim again.
        """
        arguments = renewal.key, report, renewal.owner, renewal.written_at
        call = call_of(Relay.report, arguments, {}, token)
        try:
            is_written: bool = await self._send_once(call, ttl)
        except ProtocolError:  # a server of 0.11 has no relay
            return False
        return is_written

    async def renew(self, token: str, item: Renewable, ttl: float) -> bool:
        """Renew a claim or a hold, together with this program's other renewals.

        Return false if the server has not renewed it. The caller must then send its own command.
        Raises `Unavailable` or `Indeterminate` if no server answers before the timeout.
        """
        request = self._request_for(token, ttl)
        request.items.append(item)
        await request.ended.wait()
        if request.error is not None:
            raise copy(request.error)  # each caller gets its own traceback
        return item in request.renewed

    async def sleep_until_due(self, due_at: float) -> None:
        """Wait until a periodic renewal is due, or until it can be sent early with another one.

        In the second half of the wait, any new request ends it. A program's renewals thus become
        synchronized, even if their blocks began at different times.
        """
        halfway = (trio.current_time() + due_at) / 2
        await trio.sleep_until(halfway)
        with trio.move_on_at(due_at):
            await self._nearly_due.park()

    # Requests.

    def _request_for(self, token: str, ttl: float) -> _Request:
        """Return a request that has room for one more renewal, and start a new one if necessary.

        `ttl` is the TTL of that renewal. Raises `NoServers` if the client is closed.
        """
        if self._nursery.cancel_scope.cancel_called:
            raise NoServers("this client is closed")
        request = self._open_requests.get(token)
        if request is None or request.is_full:
            request = _Request(token, ttl)
            self._open_requests[token] = request
            self._nursery.start_soon(self._gather_and_send, request)
            self._nearly_due.unpark_all()
        request.ttl = min(request.ttl, ttl)
        return request

    async def _gather_and_send(self, request: _Request) -> None:
        """Wait briefly for more renewals, and send the request. Always wake its callers."""
        try:
            await trio.sleep(GATHER_SECONDS)
            if self._open_requests.get(request.token) is request:
                del self._open_requests[request.token]
            request.renewed = await self._send_request(request)
        except QuorumError as error:
            request.error = error
        except BaseException:
            request.error = Indeterminate("this client was closed before a server answered")
            raise
        finally:
            request.ended.set()

    async def _send_request(self, request: _Request) -> set[Renewable]:
        """Send a request, and return the items that the server has renewed."""
        claims = [item for item in request.items if isinstance(item, Renewal)]
        holder_ids = [item for item in request.items if isinstance(item, str)]
        max_delay = self._max_delay(request.ttl)
        arguments = claims, holder_ids, max_delay
        call = call_of(Relay.renew, arguments, {}, request.token)
        try:
            claim_results, hold_results = await self._send_until_timeout(call, request.ttl)
        except ProtocolError:  # a client agent, or a server of 0.11
            return set()
        self._note_answer()
        renewed_claims = compress(claims, claim_results)
        renewed_holds = compress(holder_ids, hold_results)
        return {*renewed_claims, *renewed_holds}

    def _note_answer(self) -> None:
        """Record that a server has answered, and reset the backoff between changes of server."""
        self.answered_at = trio.current_time()
        self._stay_until = self.answered_at
        self._stay_seconds = STAY_SECONDS_MIN

    def _max_delay(self, ttl: float) -> float:
        """Return how many seconds the server may delay a request, to batch it with others."""
        idle_seconds = trio.current_time() - self.answered_at
        return min(
            DELAY_TTL_FRACTION * ttl,
            DELAY_IDLE_FRACTION * idle_seconds,
            DELAY_TIMEOUT_FRACTION * self._timeout,
        )

    # Choosing a server.

    async def _send_until_timeout(self, call: AgentCall, ttl: float) -> Any:
        """Retry `_send_once` through an outage. At the timeout, raise the last failure.

        `Overloaded` is raised at once, like any error that does not indicate an outage.
        """
        failure: QuorumError = Indeterminate(
            f"no server has confirmed the renewal within {self._timeout:g} s: send the next one"
        )
        with trio.move_on_after(self._timeout):
            for pause in pauses(BACKOFF_MIN, BACKOFF_MAX, self._random):
                try:
                    return await self._send_once(call, ttl)
                except Overloaded:  # a retry would add to the load
                    raise
                except Unreachable as error:
                    failure = NoServers(error.reason)
                except Unavailable as error:
                    failure = error
                except Indeterminate as error:
                    failure = Indeterminate(error.reason)
                await trio.sleep(pause)
        raise failure

    async def _send_once(self, call: AgentCall, ttl: float) -> Any:
        """Send a call to the preferred server. If it is silent or leaderless, prefer another one.

        `ttl` is the TTL of the claim or hold, and determines how long the server may stay silent.
        """
        patience = self._silence_limit(ttl)
        address = await self._connections.reach(self._preferred_addresses())
        try:
            return await self._connections.send(address, call, patience=patience)
        except AgentSilent:
            self._leave(address)
            raise
        except NoLeader:
            may_leave = trio.current_time() >= self._stay_until
            if may_leave:
                self._leave(address)
            raise

    def _silence_limit(self, ttl: float) -> float:
        """Return for how many seconds a server may be silent before this client leaves it."""
        limit = max(SILENCE_SECONDS_MIN, SILENCE_TTL_FRACTION * ttl)
        limit = min(limit, SILENCE_SECONDS_MAX)
        remaining_stay = self._stay_until - trio.current_time()
        return max(limit, remaining_stay)

    def _preferred_addresses(self) -> list[Address]:
        """Return the agents in order of preference, with those that this client avoids last."""
        now = trio.current_time()
        self._avoided_until = {
            address: until for address, until in self._avoided_until.items() if until > now
        }

        def usable_at(address: Address) -> float:
            return self._avoided_until.get(address, now)

        return sorted(self._addresses(), key=usable_at)

    def _leave(self, address: Address) -> None:
        """Move this client's calls away from a server."""
        now = trio.current_time()
        self._avoided_until[address] = now + AVOID_SECONDS
        self._stay_until = now + self._stay_seconds
        self._stay_seconds = min(2 * self._stay_seconds, STAY_SECONDS_MAX)
        self._connections.avoid(address)
        self._demote(address)
