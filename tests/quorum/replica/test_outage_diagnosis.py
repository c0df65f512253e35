"""An error names the real cause of an outage."""

from contextlib import suppress
from functools import partial

import pytest
import trio

import catalog
import quorum
from quorum.batteries import Counter
from quorumkit._net.addresses import parse_address
from quorumkit._tls.secret import new_secret
from tests.quorum.net.helpers import wait_until
from tests.quorum.server.site import Site

pytestmark = pytest.mark.long

any_security = pytest.mark.parametrize("secret", [new_secret(), None], ids=["secret", "plain"])


@pytest.fixture
async def site(nursery, tmp_path):
    return Site(nursery, tmp_path)


@pytest.fixture
async def proxy(nursery, site):
    """The address of a port that is forwarded to n1."""

    async def copy(source, target):
        with suppress(trio.BrokenResourceError):
            async for data in source:
                await target.send_all(data)

    async def forward(front):
        try:
            back = await trio.open_tcp_stream(*parse_address(site.members["n1"]))
        except OSError:
            await front.send_eof()  # an orderly close, like that of a server that refuses
            await trio.sleep(1)
        else:
            async with back, trio.open_nursery() as both:
                both.start_soon(copy, front, back)
                both.start_soon(copy, back, front)

    (listener,) = await nursery.start(partial(trio.serve_tcp, forward, 0, host="127.0.0.1"))
    return f"127.0.0.1:{listener.socket.getsockname()[1]}"


@any_security
async def test_a_new_watch_survives_an_outage_behind_a_proxy(site, proxy, secret):
    """The proxy accepts each connection, and then closes it."""
    async with quorum.connect(proxy, secret=secret, timeout=0.5) as client:
        watch = client.watch(Counter.get)
        with pytest.raises(trio.TooSlowError), trio.fail_after(1):
            await anext(watch)
        with pytest.raises(quorum.Unavailable, match="proxy") as caught:
            await client.read(Counter.get)
        assert "secret" not in str(caught.value)
        await site.start("n1", members={"n1": site.members["n1"]}, secret=secret)
        assert 0 == await anext(watch)


@any_security
async def test_peers_and_registry_clients_do_not_report_an_outage_as_a_wrong_secret(
    site, proxy, secret, caplog
):
    """Each has its own handshake."""
    await site.start("n2", members={"n1": proxy, "n2": site.members["n2"]}, secret=secret)
    await wait_until(lambda: "as a proxy does" in caplog.text)
    with pytest.raises(catalog.NoServers, match="as a proxy does"):
        async with catalog.connect(proxy, secret=secret) as registry:
            await registry.get("key")
    assert "same secret" not in caplog.text


async def test_a_new_cluster_does_not_report_running_servers_as_unreachable(site, caplog):
    """Two of three have started. They ask for no votes yet, so they get no replies."""
    await site.start("n1", "n2")
    server = site.running["n1"].server
    with pytest.raises(quorum.Unavailable, match="start all of them") as caught:
        await server.read_barrier()
    assert "n2" not in str(caught.value)
    assert () == server.statistics().silent
    await wait_until(lambda: "has had no leader" in caplog.text)
    assert "without an answer" not in caplog.text
    await site.start("n3")
    await site.wait_converged(site.members)
