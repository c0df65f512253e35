"""A caller dials several addresses, and hangs up on all but the fastest."""

import logging
from contextlib import suppress

import pytest
import trio

import catalog
import quorum
from catalog._cluster.rpc.handshake import MAGIC as AGENT_MAGIC
from quorum.batteries import Counter
from quorum.net._framing import MAGIC, PREFIX
from quorum.net._tls import SecretTls
from quorumkit import free_ports
from quorumkit._net.streams import Encryption, TlsStream
from quorumkit._tls.secret import new_secret

SECRETS = pytest.mark.parametrize("secret", [None, new_secret()], ids=["plain", "secret"])


async def abandon_at_each_stage(port, magic, secret):
    for stage in range(4 if secret else 2):
        async with await trio.open_tcp_stream("127.0.0.1", port) as raw:
            await raw.send_all(magic if stage else b"")
            if stage >= 2:
                tls = TlsStream(raw, Encryption(SecretTls(secret).client_context()))
                await (tls.send_all(b"") if stage == 2 else tls.do_handshake())
            await raw.send_eof()
            with suppress(trio.BrokenResourceError):
                async for _ in raw:
                    pass


def complaints(caplog):
    events = ("connection_closed", "client_refused", "caller_closed")
    warnings = [record for record in caplog.records if record.levelno >= logging.WARNING]
    return [record.getMessage() for record in warnings if getattr(record, "event", "") in events]


@SECRETS
async def test_a_server_does_not_warn_of_an_abandoned_dial(tmp_path, caplog, secret):
    (port,) = free_ports(1)
    bind = f"127.0.0.1:{port}"
    async with quorum.serve(Counter(), data_dir=tmp_path, bind=bind, secret=secret):
        await abandon_at_each_stage(port, PREFIX + MAGIC, secret)
        await abandon_at_each_stage(port, MAGIC, secret)
    assert not complaints(caplog)


@SECRETS
async def test_an_agent_does_not_warn_of_an_abandoned_dial(caplog, secret):
    (port,) = free_ports(1)
    config = catalog.AgentConfig(
        name="ann", bind=f"127.0.0.1:{port}", serverless=True, secret=secret
    )
    async with catalog.open_catalog(config):
        await abandon_at_each_stage(port, AGENT_MAGIC, secret)
    assert not complaints(caplog)
