"""Rate limits for each client and for all clients together, as token buckets."""

from __future__ import annotations

from collections import OrderedDict
from math import ceil, inf
from typing import Final
from urllib.parse import parse_qs

from attrs import define

from catalog.interfaces.http.errors import HttpError

CLIENTS_MAX: Final = 16_384
"""Clients whose requests are counted; the one that was silent for the longest time is forgotten."""
RESERVED_RATE: Final = 5.0
"""Requests per second that are reserved for each way in which a client keeps each of its locks."""
RESERVED_PATHS_MAX: Final = 65_536
"""If there are more, the path that was not used for the longest time loses its reserve."""
KEYS, RENEWALS = "/v1/kv/", "/v1/session/renew/"
HEARTBEATS: Final = (RENEWALS, "/v1/agent/check/pass/", "/v1/agent/check/update/")
"""The load of other clients must not end sessions or make services critical."""


class RateExceeded(HttpError):
    """A request was refused by a rate limit. The text starts with Consul's words."""

    def __init__(self, status: int, setting: str, rate: float, delay: float) -> None:
        super().__init__(
            status,
            f"rate limit exceeded, try again later: {setting} in [http_settings] allows "
            f"{rate:g} requests per second; nothing was done",
        )
        self.retry_after = ceil(delay)
        """Seconds until the limit allows another request."""


@define
class Bucket:
    """Holds the tokens of one second, and at least one."""

    rate: float
    tokens: float = inf
    filled: float = -inf

    def delay(self, now: float) -> float:
        """Add the tokens that are due, and return the seconds until there is a whole one."""
        if now > self.filled:
            self.tokens = min(max(self.rate, 1), self.tokens + (now - self.filled) * self.rate)
            self.filled = now
        return max(0, 1 - self.tokens) / self.rate


class RateLimit:
    """The limits of one kind of request, in requests per second."""

    def __init__(self, setting: str, *, total: float, per_client: float) -> None:
        self._setting = setting
        self._total = Bucket(total)
        self._per_client = per_client
        self._clients: OrderedDict[str, Bucket] = OrderedDict()

    def admit(self, client: str, *, now: float, urgent: bool = False) -> None:
        """Count a request. A refused request does not count, so it takes nothing from others.

        Args:
            client: the address of the client.
            now: the time in seconds.
            urgent: apply only the client's own limit.

        Raises:
            RateExceeded: with status 429 for the client's limit, and 503 for the common one.

        """
        if self._per_client == self._total.rate == inf:
            return
        known = self._clients.pop(client, None)
        own = self._clients[client] = known or Bucket(self._per_client)
        if len(self._clients) > CLIENTS_MAX:
            self._clients.popitem(last=False)
        if delay := own.delay(now):
            raise RateExceeded(429, f"{self._setting}_per_client", own.rate, delay)
        if not urgent:
            if delay := self._total.delay(now):
                raise RateExceeded(503, self._setting, self._total.rate, delay)
            self._total.tokens -= 1
        own.tokens -= 1


class LockReserve:
    """Lets the requests that keep a lock pass all other limits.

    Consul's clients give up a lock when they cannot renew its session or read its key. All programs
    of a machine have the same address, so the limit for each client does not protect them either.
    Only a request that has succeeded earns a reserve, so a flood cannot pose as a lock's holder.
    """

    def __init__(self) -> None:
        self._paths: OrderedDict[tuple[str, str], dict[tuple[str, bool], Bucket]] = OrderedDict()
        """By client and path, a bucket for each method. Watches have their own."""

    def note_success(self, client: str, path: str, query: bytes) -> None:
        """Take a write that has succeeded; a heartbeat or an attempt to lock earns a reserve."""
        paths = [path] if path.startswith(HEARTBEATS) else []
        if path.startswith(KEYS) and (sessions := parse_qs(query.decode("latin-1")).get("acquire")):
            folder = path.rpartition("/")[0]  # the holder of a semaphore watches all of it
            paths = [path, f"{folder}/.lock", RENEWALS + sessions[0]]
            paths += [folder, f"{folder}/"] if folder.startswith(KEYS) else []
        for one in paths:
            self._paths[client, one] = self._paths.pop((client, one), {})
        while len(self._paths) > RESERVED_PATHS_MAX:
            self._paths.popitem(last=False)

    def admits(self, client: str, method: str, path: str, query: bytes, *, now: float) -> bool:
        """Return true, and count the request, if there is a reserve left for it."""
        buckets = self._paths.get((client, path))
        if buckets is None or method not in ("GET", "PUT", "DELETE"):
            return False
        self._paths.move_to_end((client, path))
        watches = b"index=" in query or b"consistent" in query
        bucket = buckets.setdefault((method, watches), Bucket(RESERVED_RATE))
        if bucket.delay(now):
            return False
        bucket.tokens -= 1
        return True
