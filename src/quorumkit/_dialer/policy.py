"""Which names are looked up, which addresses are tried, and when (RFC 8305, "Happy Eyeballs").

A *server* is a host and a port as the user wrote them; the host may be a name. An *attempt* is a
connection to one IP address of a server, together with the caller's handshake. The handshake counts
because a frozen process, or a load balancer without a backend, still accepts connections. A *race*
tries each address once, and ends with the first attempt that succeeds.

A lookup does not count against an attempt's timeout, and continues after its race has finished. The
last good response is cached, so a slow name server delays only the first connection to a server,
and later connections work even while the name server is down.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable
from concurrent.futures import Future
from math import inf
from random import Random
from typing import Final, Protocol

from attrs import define, field, frozen

from quorumkit._net.addresses import Address, format_address, is_ip_address
from quorumkit._tasks.backoff import pauses

RESOLUTION_DELAY: Final = 0.05
"""Seconds for which a race waits for lookups before it begins with the addresses that it knows."""

ATTEMPT_DELAY: Final = 0.25
"""Seconds after which the next attempt begins although the one before it has not ended."""

REPEAT_DELAY: Final = 0.75
"""Seconds between two attempts at the same address in one race; see `Dialer.tries`."""

HEAD_START: Final = 1.5
"""Replaces `ATTEMPT_DELAY` before an avoided server, which would win every race if it is near. A
handshake takes up to four round trips, and each may take 300 ms."""

HEAD_START_INTERVAL: Final = 3.0
"""An address that did not answer within its head start gets no other for this many seconds. Behind
a load balancer, unreachable addresses would otherwise delay every race."""

AVOID_SECONDS: Final = 60.0
"""For how long after `Dialer.avoid` the other servers get a head start."""

LOOKUP_SECONDS_MAX: Final = 60.0
"""Limit for a lookup. It is generous, because the system's resolver waits 5 s for each silent name
server, and may do so for each search domain."""

ADDRESSES_MAX: Final = 16
"""The maximum number of IP addresses that are tried for one name."""

BACKOFF_MIN = 0.05
"""Seconds between two races: doubled after each one that fails, and varied at random."""
BACKOFF_MAX = 1.0
"""The limit to which that pause grows."""

IDLE_PAUSE_FACTOR: Final = 10
"""A client without calls dials only to follow the members, so its pauses are this much longer."""


class DialError(ConnectionError):
    """No server was reached. The message says for each one what failed, and at which address."""

    def __init__(self, message: str, errors: Iterable[Exception] = ()) -> None:
        super().__init__(message)
        self.errors: tuple[Exception, ...] = tuple(errors)
        """The error of each attempt; a `TimeoutError` stands for no answer."""

    @property
    def refused(self) -> bool:
        """True if each address refused the connection, which means that no process listens."""
        return {type(error) for error in self.errors} == {ConnectionRefusedError}


class Closable(Protocol):
    """The result of a handshake, which a driver closes if another attempt has won."""

    def close(self) -> object:
        """Close the connection, without waiting."""


@frozen(eq=False)
class Lookup:
    """A lookup of a host name. The driver gives `answer` the IP addresses, or an `OSError`."""

    server: Address
    started_at: float
    answer: Future[list[str]] = field(factory=Future)


@frozen
class Attempt:
    """A connection to one IP address of a server, with its handshake."""

    server: Address
    address: Address
    repetition: int = 0


@define(eq=False)
class _Server:
    """A dialer's record of one server."""

    address: Address
    is_host_name: bool
    hosts: list[str]
    """The IP addresses of the last good answer, in the order in which they are tried."""
    lookup: Lookup | None = None
    """The lookup that is under way."""
    lookup_error: str = ""
    """Why the last lookup failed; empty if it did not."""
    problems: dict[str, str] = field(factory=dict)
    """Why the last attempt at each IP address failed."""
    avoided_until: float = -inf

    def collect_lookup(self, now: float) -> None:
        """Collect the lookup's result, if it has finished."""
        if self.lookup is None:
            return
        if self.lookup.answer.done():
            try:
                found = _alternate_families(self.lookup.answer.result())[:ADDRESSES_MAX]
            except OSError as error:
                self.lookup_error = error.strerror or str(error)
            else:
                known = [host for host in self.hosts if host in found]
                self.hosts = list(dict.fromkeys(known + found))
                self.lookup_error = ""
                self.problems = {
                    host: reason for host, reason in self.problems.items() if host in found
                }
            self.lookup = None
        elif now >= self.lookup.started_at + LOOKUP_SECONDS_MAX:
            self.lookup = None
            self.lookup_error = f"no answer within {LOOKUP_SECONDS_MAX:g} s"

    def describe(self) -> Iterable[str]:
        """Yield what is known to be wrong with this server."""
        text = format_address(self.address)
        if self.lookup_error:
            yield f"{text}: the lookup of its name failed ({self.lookup_error})"
        elif self.lookup is not None and not self.hosts:
            yield f"{text}: the lookup of its name has got no answer yet"
        for host in self.hosts:
            if reason := self.problems.get(host):
                yield (
                    f"{text}: {reason}"
                    if host == self.address[0]
                    else f"{text} at {host}: {reason}"
                )


class Dialer:
    """Remembers, from one connection to the next, how a set of equivalent servers is reached.

    Only one thread may use it at a time.

    Args:
        servers: hosts and ports. They are shuffled, so that many clients spread over them.
        seconds: the limit for one attempt, including its handshake.
        faults: the errors, besides `OSError`, with which a handshake rejects a server. Any other
            error ends the race, and reaches the caller.
        random: shuffles the servers, and varies the pauses.

    """

    def __init__(
        self,
        servers: Iterable[Address],
        *,
        seconds: float,
        faults: tuple[type[Exception], ...] = (),
        random: Random | None = None,
    ) -> None:
        self.seconds = seconds
        self.faults: tuple[type[Exception], ...] = (OSError, *faults)
        self.tries = 1
        """The attempts at each address in one race. A load balancer may pass one attempt to a
        frozen server, or refuse it while it restarts, and serve the next."""
        self._random = random or Random()
        self._servers: list[_Server] = []
        self.missed_head_starts: dict[Attempt, float] = {}
        """When each address last missed its head start; see `HEAD_START_INTERVAL`."""
        self._backoff = pauses(BACKOFF_MIN, BACKOFF_MAX, self._random)
        self.update(servers)

    @property
    def servers(self) -> list[Address]:
        """The servers, in the order in which the next race tries them."""
        return [server.address for server in self._servers]

    @property
    def problems(self) -> str:
        """The failures since the last connection, as text; available even during a race."""
        servers = sorted(self._servers, key=lambda server: server.address)
        return "; ".join(text for server in servers for text in server.describe())

    def has_several_hosts(self, server: Address) -> bool:
        """Return whether a server's name has resolved to several addresses of one IP version."""
        hosts = [host for known in self._servers if known.address == server for host in known.hosts]
        return len(hosts) > len({":" in host for host in hosts})

    def update(self, servers: Iterable[Address]) -> None:
        """Replace the servers. Remaining servers keep their order, and new ones come after them."""
        wanted = dict.fromkeys(servers)
        known = self.servers
        new = [address for address in wanted if address not in known]
        self._random.shuffle(new)
        self._servers = [server for server in self._servers if server.address in wanted]
        for host, port in new:
            is_host_name = not is_ip_address(host)
            self._servers.append(
                _Server((host, port), is_host_name, [] if is_host_name else [host])
            )

    def prefer(self, server: Address) -> None:
        """Try this server first."""
        self._servers.sort(key=lambda known: known.address != server)

    def avoid(self, server: Address, now: float) -> None:
        """Try this server last, and among its addresses try last the one that last answered.

        Call it for a server that has fallen silent, or cannot serve. After a connection that was
        merely closed, the same server is the best guess, for example behind a load balancer.
        """
        self._servers.sort(key=lambda known: known.address == server)
        for known in self._servers:
            if known.address == server:
                known.hosts = known.hosts[1:] + known.hosts[:1]
                known.avoided_until = now + AVOID_SECONDS

    def pause(self) -> float:
        """Return the seconds to wait before the next race. They grow until `reset_backoff`."""
        return next(self._backoff)

    def reset_backoff(self) -> None:
        """Begin with short pauses again. Call it when a connection has proved useful."""
        self._backoff = pauses(BACKOFF_MIN, BACKOFF_MAX, self._random)

    def race(self, now: float, wake: Callable[[], object]) -> Race:
        """Begin a race. `wake` is called after each lookup, in the thread that completes it."""
        self.missed_head_starts = {
            attempt: missed_at
            for attempt, missed_at in self.missed_head_starts.items()
            if now < missed_at + HEAD_START_INTERVAL
        }
        return Race(self, list(self._servers), now, wake)

    def note_success(self, attempt: Attempt) -> None:
        """Make the next race begin with the address that has answered."""
        self.prefer(attempt.server)
        for server in self._servers:
            server.problems.clear()
            if server.address == attempt.server:
                server.hosts.sort(key=lambda host: host != attempt.address[0])


class Race:
    """One try at each address of each server, until the driver has a connection.

    The driver starts `lookups`. It then calls `advance` immediately, at `deadline`, and whenever an
    attempt or a lookup has finished. At the end it cancels the attempts, but not the lookups.
    """

    def __init__(
        self, dialer: Dialer, servers: list[_Server], now: float, wake: Callable[[], object]
    ) -> None:
        self._dialer = dialer
        self._servers = servers
        self._running: dict[Attempt, float] = {}
        """The attempts under way, each with its start time."""
        self._errors: dict[Attempt, Exception] = {}
        self._tried_at: dict[Address, float] = {}
        self._avoided = {server.address for server in servers if now < server.avoided_until}
        self._next_attempt_at = now
        self.deadline: float = now
        self.lookups: list[Lookup] = []
        """The lookups to start. Unfinished lookups from an earlier race are reused."""
        for server in servers:
            server.collect_lookup(now)
            if server.is_host_name and server.lookup is None:
                server.lookup = Lookup(server.address, now)
                self.lookups.append(server.lookup)
            if server.lookup is not None:
                server.lookup.answer.add_done_callback(lambda _: wake())

    def advance(self, now: float) -> Attempt | None:
        """Return the attempt to start now, if any; raise `DialError` if all have failed."""
        for server in self._servers:
            server.collect_lookup(now)
        for attempt, started_at in list(self._running.items()):
            if now >= started_at + HEAD_START:
                self._dialer.missed_head_starts.setdefault(attempt, now)
            if now >= started_at + self._dialer.seconds:
                self.failed(attempt, TimeoutError(f"no answer within {self._dialer.seconds:g} s"))
        lookups = [
            server.lookup.started_at for server in self._servers if server.lookup is not None
        ]
        if lookups and now < max(lookups) + RESOLUTION_DELAY:
            self.deadline = max(lookups) + RESOLUTION_DELAY
            return None

        untried = self._untried_attempts()
        started = None
        if untried and now >= self._start_time(untried[0]):
            started = untried.pop(0)
            self._running[started] = self._tried_at[started.address] = now
            self._record_failure(started, "no answer yet", replace=False)
            self._next_attempt_at = now + ATTEMPT_DELAY
        deadlines = [started_at + self._dialer.seconds for started_at in self._running.values()]
        deadlines += map(self._start_time, untried[:1])
        if not deadlines and not self._errors:
            # A slow lookup is awaited only if there is nothing else to try. Otherwise it would
            # delay the next attempt at a server that is just restarting.
            deadlines = [started_at + LOOKUP_SECONDS_MAX for started_at in lookups]
        if not deadlines:
            raise DialError(self._dialer.problems, self._errors.values())
        self.deadline = min(deadlines)
        return started

    def failed(self, attempt: Attempt, error: Exception) -> None:
        """Note that an attempt has failed. Raise the error if it is not one of the `faults`."""
        if not isinstance(error, self._dialer.faults):
            raise error
        if self._running.pop(attempt, None) is not None:
            self._errors[attempt] = error
            self._record_failure(attempt, _describe(error), replace=True)
            self._next_attempt_at = float("-inf")

    def _start_time(self, attempt: Attempt) -> float:
        head_starts = [
            started_at + HEAD_START
            for rival, started_at in self._running.items()
            if attempt.server in self._avoided and rival not in self._dialer.missed_head_starts
        ]
        repeat_at = self._tried_at[attempt.address] + REPEAT_DELAY if attempt.repetition else -inf
        return max([self._next_attempt_at, repeat_at, *head_starts])

    def _untried_attempts(self) -> list[Attempt]:
        attempts = (
            Attempt(server.address, (host, server.address[1]), repetition)
            for repetition in range(self._dialer.tries)
            for server in self._servers
            for host in server.hosts
        )
        return [
            attempt
            for attempt in attempts
            if attempt not in self._running and attempt not in self._errors
        ]

    def _record_failure(self, attempt: Attempt, reason: str, *, replace: bool) -> None:
        (server,) = (known for known in self._servers if known.address == attempt.server)
        if replace or attempt.address[0] not in server.problems:
            server.problems[attempt.address[0]] = reason


def _alternate_families(hosts: list[str]) -> list[str]:
    """Let the second address be of the other IP version, in case the first version is broken."""
    others = [host for host in hosts if (":" in host) != (":" in hosts[0])]
    return list(dict.fromkeys(hosts[:1] + others[:1] + hosts))


def _describe(error: Exception) -> str:
    if isinstance(error, ConnectionRefusedError):
        return "it refused the connection"
    if type(error) is OSError and error.errno:  # each event loop words the message differently
        return f"the connection failed ({os.strerror(error.errno)})"
    return str(error) or "the connection broke in the handshake"
