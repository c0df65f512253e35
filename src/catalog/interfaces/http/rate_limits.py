"""Rate limits for each client and for all clients together, as token buckets."""

from __future__ import annotations

from collections import OrderedDict
from math import ceil, inf
from typing import Final

from attrs import define

from catalog.interfaces.http.errors import HttpError

CLIENTS_MAX: Final = 16_384
"""Clients whose requests are counted; the one that was silent for the longest time is forgotten."""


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
