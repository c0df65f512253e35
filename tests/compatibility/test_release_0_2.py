"""The files and peers of release 0.2 are refused with a clear error. Its files stay unchanged."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio

import catalog
import quorum
from catalog.features.kv.queries import Get
from catalog.rpc import channel as rpc_channel
from catalog.rpc import frames
from catalog.rpc.connections import open_connections
from catalog.rpc.serving import Serving
from quorum.backup import restore
from quorum.cli.app import main
from quorum.remote.core import connection as client_connection
from tests.catalog.rpc.test_connections import Handler
from tests.catalog.standard import REQUESTS
from tests.compatibility import messages
from tests.compatibility.test_formats import files_in
from tests.compatibility.write_samples import SHOPS, open_shop, settings_of
from tests.quorum.remote.test_client import App, Servers

EARLIER = "has format .* not damaged: use the earlier release"


def greeting(release: Path, protocol: str) -> bytes:
    return bytes.fromhex((release / "wire" / protocol).read_text().split()[0])


@pytest.mark.parametrize("name", SHOPS)
async def test_a_server_refuses_the_directory(refused_release, name):
    """The same holds for one with a database."""
    before = files_in(refused_release)
    with pytest.raises(quorum.UnsupportedFormat, match=EARLIER):
        async with open_shop(refused_release, name):
            pass
    assert before == files_in(refused_release)


@pytest.mark.parametrize("line", ["inspect", "replace --yes", "recover --members a --yes"])
@pytest.mark.parametrize("directory", [*SHOPS, "catalog-s1/raft"])
def test_the_tools_refuse_the_directory(refused_release, capsys, line, directory):
    """None of them calls it damaged."""
    before = files_in(refused_release)

    assert 1 == main([*line.split(), str(refused_release / directory)])
    assert "use the earlier release" in "".join(capsys.readouterr())
    assert before == files_in(refused_release)


async def test_a_backup_is_refused(refused_release):
    """A backup has the format of a snapshot. No data directory is begun."""
    (path,) = refused_release.glob("quorum/snapshot-*")
    storage = quorum.JournalStorage(refused_release / "new", node="a", cluster="shop")
    before = files_in(refused_release)
    with pytest.raises(quorum.UnsupportedFormat, match=EARLIER):
        await restore(path, storage, quorum.Members(["a"]))
    assert before == files_in(refused_release)


@pytest.mark.parametrize("name", ["s1", "c1"])
async def test_a_catalog_agent_refuses_its_directory(refused_release, name):
    """The earlier release can still start on it."""
    before = files_in(refused_release)
    with pytest.raises(catalog.StartError, match=EARLIER):
        async with catalog.open_catalog(settings_of(refused_release, name)):
            pass
    assert before == files_in(refused_release)


def test_a_raft_server_is_refused(refused_release):
    """The error names the version of that release."""
    with pytest.raises(quorum.WrongCluster, match=r"speaks version 6 of .*refused; .*new cluster"):
        messages.WIRE["raft-hello"].decode(greeting(refused_release, "raft-hello"))


async def test_a_client_is_refused(refused_release, nursery, monkeypatch, caplog):
    """Its messages have another encoding, so it is sent to the server's log for the reason."""
    monkeypatch.setattr(client_connection, "_HELLO", greeting(refused_release, "client"))
    servers = Servers(nursery)
    await servers.start("a")
    with pytest.raises(quorum.Unavailable, match="see the server's log"):
        async with quorum.connect([servers.at["a"]], timeout=2) as client:
            await client.read(App.get)
    assert "if its sender runs quorumkit 0.2, upgrade that" in caplog.text


async def test_a_catalog_agent_is_refused(refused_release, nursery, monkeypatch):
    """The caller learns the version of the agent that it has reached."""

    def encode(frame):
        is_old = isinstance(frame, frames.Hello) and frame.name == "s1"
        return greeting(refused_release, "catalog") if is_old else frames.encode(frame)

    monkeypatch.setattr(rpc_channel, "encode", encode)
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    nursery.start_soon(Serving(cluster="blue", name="s1").run, listener, Handler(), REQUESTS)
    async with open_connections(cluster="blue", name="caller") as connections:
        with pytest.raises(catalog.NoServers, match=r"speaks version 2 of .*refused; upgrade"):
            await connections.call(listener.socket.getsockname(), Get("k"), timeout=40)
