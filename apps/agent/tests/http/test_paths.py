"""Paths with repeated slashes or dots, or without the last slash, lead to the plain path."""

from __future__ import annotations

from unittest.mock import AsyncMock
from urllib.parse import unquote

import pytest

from catalog_agent.http.app import build_app
from catalog_agent.http.endpoint import Site


@pytest.mark.parametrize(
    ("path", "location"),
    [
        ("/v1/kv//config/color", "/v1/kv/config/color"),
        ("/v1/kv/config///", "/v1/kv/config/"),
        ("/v1/kv/a/./b/../c%20d", "/v1/kv/a/c%20d"),
        ("//v1//status/leader", "/v1/status/leader"),
        ("/v1/health/service//web", "/v1/health/service/web"),
        ("/v1/kv", "/v1/kv/"),
        ("//\\elsewhere.example", "/%5Celsewhere.example"),
    ],
)
async def test_a_read_is_redirected_with_its_parameters(agent, path, location):
    """The location never names another host. No client is used, because it would remove dots."""
    scope = {"type": "http", "method": "GET", "headers": [], "query_string": b"raw"}
    app, send = build_app(Site(agent, "n1", "dc1")), AsyncMock()

    await app(scope | {"path": unquote(path), "raw_path": path.encode()}, AsyncMock(), send)

    start = send.await_args_list[0].args[0]
    assert 301 == start["status"]
    assert f"{location}?raw".encode() == dict(start["headers"])[b"location"]


async def test_a_client_that_follows_redirects_writes_and_reads_the_plain_key(web, agent):
    """The write keeps its method and its value."""
    await web.put("kv/config//color", content=b"red", follow_redirects=True)

    assert b"red" == (await agent.get("config/color")).value
    assert "red" == (await web.get("kv//config/color?raw", follow_redirects=True)).text


@pytest.mark.parametrize("path", ["kv/app//?recurse", "kv//?recurse", "kv?recurse"])
async def test_a_deletion_is_not_redirected(web, agent, path):
    """An empty variable in a script must not delete all keys above it."""
    await agent.put("app/color", b"red")

    assert 400 == (await web.delete(path, follow_redirects=True)).status_code
    assert ("app/color",) == await agent.keys("")


@pytest.mark.parametrize(("key", "path"), [("a//b", "a/%2Fb"), ("a/.b/..c", "a/.b/..c")])
async def test_all_keys_can_still_be_read(web, agent, key, path):
    """A repeated slash must be encoded, and a name may begin with dots."""
    await agent.put(key, b"red")

    assert "red" == (await web.get(f"kv/{path}?raw")).text
