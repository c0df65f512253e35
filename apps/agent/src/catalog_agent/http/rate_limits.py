"""Rate limits for each client and for all clients together, as token buckets."""

from __future__ import annotations

from collections import OrderedDict
from http import HTTPStatus
from math import ceil, inf
from typing import Final
from urllib.parse import parse_qs

from attrs import Factory, define

from catalog_agent.http.errors import HttpError

CLIENTS_MAX: Final = 16_384
"""Clients whose requests are counted; the one that was silent for the longest time is forgotten."""
RESERVED_RATE: Final = 5.0
"""Requests per second that are reserved for each way in which a client keeps each of its locks."""
DOUBTS_MAX: Final = 10
"""A reserve ends after this many of its requests in a row have not found a lock."""
RESERVED_PATHS_MAX: Final = 65_536
"""If there are more, the path that was not used for the longest time loses its reserve."""
KEYS = "/v1/kv/"
RENEWALS = "/v1/session/renew/"
HEARTBEATS: Final = (RENEWALS, "/v1/agent/check/pass/", "/v1/agent/check/update/")
"""The load of other clients must not end sessions or make services critical."""


class RateExceeded(HttpError):
    """A request was refused by a rate limit. The text starts with Consul's words."""

    def __init__(self, status: int, setting: str, rate: float, delay: float) -> None:
        super().__init__(
            status,
            f"rate limit exceeded, try again later: {setting} in [http_settings] allows {rate:g} "
            f"requests per second",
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


@define
class Reserve:
    """The requests beyond the limits for one way in which a client keeps one lock."""

    bucket: Bucket = Factory(lambda: Bucket(RESERVED_RATE))
    doubts: int = 0
    """The responses since the last one that showed the lock."""

    def admits(self, now: float) -> bool:
        """Count the request and return true, unless the reserve is revoked or used up."""
        if self.doubts >= DOUBTS_MAX or self.bucket.delay(now):
            return False
        self.bucket.tokens -= 1
        return True

    def note_response(self, status: int, body: bytes) -> None:
        """Take the response to a request that was admitted. An outage says nothing about a lock."""
        if status < HTTPStatus.INTERNAL_SERVER_ERROR:
            self.doubts = 0 if b'"Session":' in body else self.doubts + 1


class LockReserves:
    """Lets the requests that keep a lock pass all other limits.

    Consul's clients give up a lock when they cannot renew its session or read its key. All programs
    of a machine have the same address, so the limit for each client does not protect them either.
    Only a request that has succeeded earns a reserve, so a flood cannot pose as a lock's holder.

    A reserve is revoked when the responses no longer show a lock. A timeout would not work, because
    a session without a TTL holds its locks without sending requests.
    """

    def __init__(self) -> None:
        self._paths: OrderedDict[tuple[str, str], dict[tuple[str, bool], Reserve]] = OrderedDict()
        """By client and path, a reserve for each method. Watches and releases have their own."""

    def find(self, client: str, method: str, path: str, query: bytes) -> Reserve | None:
        """Return the reserve for a request, if its client has earned one."""
        reserves = self._paths.get((client, path))
        if reserves is None or method not in ("GET", "PUT", "DELETE"):
            return None
        names = _parameters(query).keys()
        if names & {"raw", "keys"}:  # their responses never show a lock
            return None
        self._paths.move_to_end((client, path))
        apart = bool(names & {"index", "consistent", "release"})
        return reserves.setdefault((method, apart), Reserve())

    def note_success(self, client: str, path: str, query: bytes) -> None:
        """Take a write that has succeeded; a heartbeat or a new lock earns reserves."""
        for reserved_path in _paths_to_reserve(path, query):
            reserves = self._paths[client, reserved_path] = self._paths.pop(
                (client, reserved_path), {}
            )
            for reserve in reserves.values():
                reserve.doubts = 0
        while len(self._paths) > RESERVED_PATHS_MAX:
            self._paths.popitem(last=False)


def _paths_to_reserve(path: str, query: bytes) -> list[str]:
    """Return the paths for which a successful write earns a reserve."""
    if path.startswith(HEARTBEATS):
        return [path]
    if not path.startswith(KEYS) or not (sessions := _parameters(query).get("acquire")):
        return []
    folder = path.rpartition("/")[0]  # the holder of a semaphore watches all of it
    folders = [folder, f"{folder}/"] if folder.startswith(KEYS) else []
    return [path, f"{folder}/.lock", RENEWALS + sessions[0], *folders]


def _parameters(query: bytes) -> dict[str, list[str]]:
    return parse_qs(query.decode("latin-1"), keep_blank_values=True)
