"""`/v1/operator/keyring`."""

from __future__ import annotations

import httpx
import pytest

from catalog_agent.http.app import build_app
from catalog_agent.http.endpoint import Site

KEY = "AAAAAAAAAAAAAAAAAAAAAA=="


@pytest.mark.parametrize(
    ("wan", "pools"),
    [
        ({}, [False]),
        ({"bind_wan": "127.0.0.1:0"}, [False]),
        ({"bind_wan": "127.0.0.1:0", "encrypt_wan": KEY}, [True, False]),
    ],
)
async def test_the_keyring_list_has_each_encrypted_pool(agents, wan, pools):
    """A data centre without a WAN pool has a keyring too, on servers and on client agents."""
    server = await agents.start("s", server=True, bootstrap_expect=1, encrypt=KEY, **wan)
    edge = await agents.start("c", join=[server.address], encrypt=KEY)
    for agent in (server, edge):
        transport = httpx.ASGITransport(build_app(Site(agent, agent.name, "dc1")))
        async with httpx.AsyncClient(transport=transport) as web:
            response = await web.get("http://agent/v1/operator/keyring")
        assert pools == [ring["WAN"] for ring in response.raise_for_status().json()]
