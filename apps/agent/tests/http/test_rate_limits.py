"""Rate limits, by a clock that the test sets."""

from __future__ import annotations

from math import inf
from typing import Any

import httpx
import pytest
from starlette.responses import Response

from catalog_agent.http import rate_limits
from catalog_agent.http.guard import Guard
from catalog_agent.http.rate_limits import RateExceeded, RateLimit
from catalog_agent.http.settings import HttpSettings


def status(limit: RateLimit, client: str, now: float = 0.0) -> int:
    try:
        limit.admit(client, now=now)
    except RateExceeded as error:
        return error.status
    return 200


def test_a_client_gets_its_rate_and_the_burst_of_one_second():
    """A long silence earns no more than that."""
    limit = RateLimit("read_rate", total=inf, per_client=4)

    assert 44 == [status(limit, "a", tick / 64) for tick in range(641)].count(200)
    assert 4 == [status(limit, "a", 1000.0) for _ in range(10)].count(200)


def test_refused_requests_take_nothing_from_other_clients():
    """The limit of one client is status 429, and the common one is 503."""
    limit = RateLimit("read_rate", total=3, per_client=2)

    assert [200, 200, 429, 429, 200, 503] == [status(limit, client) for client in "aaaabb"]


def test_the_number_of_remembered_clients_is_limited(monkeypatch):
    """A client that keeps asking is not forgotten."""
    monkeypatch.setattr(rate_limits, "CLIENTS_MAX", 2)
    limit = RateLimit("read_rate", total=inf, per_client=1)

    assert [200, 200, 429, 200, 429, 200] == [status(limit, client) for client in "abacab"]


@pytest.mark.parametrize("limit", ["rate", "rate_per_client"])
async def test_a_request_flood_does_not_make_a_holder_lose_its_lock(mock_clock, limit):
    """The flood even has the holder's address. Neither it nor the holder is without a limit."""
    rates: dict[str, Any] = {f"read_{limit}": 1, f"write_{limit}": 1}
    settings = HttpSettings(**rates)
    transport = httpx.ASGITransport(Guard(Response(), settings))
    async with httpx.AsyncClient(transport=transport, base_url="http://agent/v1/") as web:
        await web.put("kv/jobs/lock?acquire=s")
        flood = [await web.get("kv/jobs/lock") for _ in range(8)]
        others = [await web.get("kv/other?consistent&index=1"), await web.put("kv/b?acquire=t")]
        holder = [
            await web.get("kv/jobs/lock?consistent"),
            await web.get("kv/jobs/lock?consistent&index=5"),
            await web.get("kv/jobs?recurse&consistent&index=5"),
            await web.put("session/renew/s"),
            await web.put("kv/jobs/lock?release=s"),
        ]

    assert not any(response.is_success for response in (flood[-1], *others))
    assert all(response.is_success for response in holder)


class Backend:
    """An app whose responses the test sets."""

    def __init__(self) -> None:
        self.response = Response("true")

    async def __call__(self, scope, receive, send) -> None:
        await self.response(scope, receive, send)


@pytest.fixture
def backend():
    """The app behind the limits."""
    return Backend()


@pytest.fixture
async def web(backend):
    """A client whose limits allow one read and one write, and then none for a long time."""
    settings = HttpSettings(read_rate_per_client=1e-9, write_rate_per_client=1e-9)
    transport = httpx.ASGITransport(Guard(backend, settings))
    async with httpx.AsyncClient(transport=transport, base_url="http://agent/v1/") as web:
        await web.get("kv/other")
        yield web


async def admitted(web, clock, method: str, path: str) -> int:
    """Send 15 requests, one in an hour; return how many no limit has refused."""
    count = 0
    for _ in range(15):
        clock.jump(3600)
        count += (await web.request(method, path)).status_code != 429
    return count


@pytest.mark.parametrize(
    ("method", "path", "held", "gone"),
    [
        ("GET", "kv/jobs/lock?index=5", '[{"Session":"s"}]', Response('[{"Key":"jobs/lock"}]')),
        ("GET", "kv/jobs?recurse&index=5", '[{},{"Session":"s"}]', Response(status_code=404)),
        ("PUT", "session/renew/s", '[{"ID":"s"}]', Response(status_code=404)),
    ],
)
async def test_reserved_rate_capacity_is_released_with_its_lock(
    mock_clock, web, backend, method, path, held, gone
):
    """Neither time nor an outage ends it."""
    await web.put("kv/jobs/lock?acquire=s")
    counts = []
    for response in (Response(held), Response(status_code=500), gone, gone):
        backend.response = response
        counts.append(await admitted(web, mock_clock, method, path))

    assert [15, 15, rate_limits.DOUBTS_MAX, 0] == counts


async def test_other_requests_for_the_key_do_not_release_the_reserved_capacity(mock_clock, web):
    """They have a few requests of their own at most."""
    await web.put("kv/lock?acquire=s")

    assert rate_limits.DOUBTS_MAX == await admitted(web, mock_clock, "PUT", "kv/lock")
    assert 0 == await admitted(web, mock_clock, "GET", "kv/lock?raw&index=5")
    assert (await web.get("kv/lock?index=5")).is_success
    assert (await web.put("kv/lock?release=s")).is_success


async def test_a_failed_attempt_to_lock_reserves_no_capacity(mock_clock, web, backend):
    """Its status is 200 too."""
    backend.response = Response("false")
    await web.put("kv/lock?acquire=s")

    assert 0 == await admitted(web, mock_clock, "GET", "kv/lock?index=5")
