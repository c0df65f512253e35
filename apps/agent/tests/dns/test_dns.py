"""DNS at a client agent."""

from __future__ import annotations

from functools import partial

import dns.asyncquery
import dns.message
import trio

from catalog import Service
from catalog_agent.dns.server import serve_dns
from catalog_agent.dns.settings import DnsSettings


async def test_names_are_known_while_no_server_answers(agents, nursery, eventually):
    """This needs the setting `use_cache`."""
    server = await agents.start_server("s1", bootstrap_expect=1)
    await server.wait_leader()
    client = await agents.start("c1", join=[server.address])
    await client.register(Service("web", address="10.0.0.1", port=80))
    serve = partial(serve_dns, datacenter="dc1", settings=DnsSettings(use_cache=True))
    host, port = await nursery.start(serve, client, "127.0.0.1:0")

    async def is_known() -> bool:
        query = dns.message.make_query("web.service.consul", "A")
        reply = await dns.asyncquery.udp(query, host, port=port, timeout=10)
        return "10.0.0.1" in str(reply)

    await eventually(is_known)
    await eventually(lambda: has_copy(client))
    await agents.crash("s1")

    with trio.fail_after(5):
        assert await is_known()


async def has_copy(agent):
    """Return whether the agent answers from its cache."""
    return (await agent.lookup("web", max_age=60.0)).cached
