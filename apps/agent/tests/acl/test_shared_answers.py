"""Shared reads and cached encodings follow tokens, policies and restores."""

from __future__ import annotations

import httpx
import pytest
import trio

from catalog_agent.http.app import build_app
from catalog_agent.http.endpoint import Site

RULES = 'node_prefix "" { policy = "read" } service "db" { policy = "%s" }'
PATH = "catalog/service/db"


@pytest.mark.parametrize(
    ("event", "expected"), [("revoke", 403), ("deny", []), ("restore", [1]), ("write", [3])]
)
async def test_readers_that_share_a_blocking_query_see_intervening_changes(agent, event, expected):
    """The first of them has disconnected; a later reader gets the same as those that waited."""
    transport = httpx.ASGITransport(build_app(Site(agent, "n1", "dc1", "deny")))
    web = httpx.AsyncClient(transport=transport, base_url="http://agent/v1/")
    root, seen = {"X-Consul-Token": "root"}, []

    async def change(path, method="PUT", **content):
        return (await web.request(method, path, headers=root, **content)).raise_for_status()

    async def register(port):
        body = {"Node": "x", "Address": "127.0.0.2", "Service": {"Service": "db", "Port": port}}
        await change("catalog/register", json=body)

    async def read(index=0):
        answer = await web.get(PATH, params={"index": index, "token": token["SecretID"]})
        found = answer.is_success and [entry["ServicePort"] for entry in answer.json()]
        seen.append(found if answer.is_success else answer.status_code)
        return answer.headers.get("X-Consul-Index")

    policy = (await change("acl/policy", json={"Name": "p", "Rules": RULES % "read"})).json()
    token = (await change("acl/token", json={"Policies": [{"Name": "p"}]})).json()
    await register(1)
    snapshot = (await change("snapshot", "GET")).content
    await register(2)
    index = await read()
    async with trio.open_nursery() as others:
        async with trio.open_nursery() as first:
            for nursery in (first, others, others):
                nursery.start_soon(read, index)
                await trio.sleep(0.03)
            first.cancel_scope.cancel()
        if event == "revoke":
            await change(f"acl/token/{token['AccessorID']}", "DELETE")
        elif event == "deny":
            await change(f"acl/policy/{policy['ID']}", json={"Name": "p", "Rules": RULES % "deny"})
        await (change("snapshot", content=snapshot) if event == "restore" else register(3))
    await read()

    assert [[2], *[expected] * 3] == seen
