"""A restored directory that 0.9 has refused to start does not take over after the upgrade."""

from __future__ import annotations

import sys
from functools import partialmethod

import pytest
import trio

import catalog
from quorum.batteries import Counter
from quorum.errors import WrongCluster
from quorum.lowlevel import Replicated
from quorumkit import free_ports
from tests.compatibility.releases import NEW
from tests.quorum.net.helpers import wait_until
from tests.quorum.server.test_superseded import RecoveredSite, run

pytestmark = pytest.mark.long

OPEN_REGISTRY = """
import sys
from catalog import AgentConfig
from catalog.blocking import open_catalog
_, path, seed = sys.argv
with open_catalog(AgentConfig("spare", server=True, bind="127.0.0.1:0", data_dir=path, join=seed)):
    pass
"""


@pytest.fixture(autouse=True)
def library_version_of_0_9(monkeypatch):
    """Keep the clusters in this process at version 3, so that 0.9 can restore their backups."""
    for module in ("_replica.releases", "_server.lifecycle.upgrade"):
        monkeypatch.setattr(f"quorum.{module}.NEWEST_LIBRARY_VERSION", 3)
    activation = partialmethod(Replicated.encode_library_version, version=3)
    monkeypatch.setattr(Replicated, "encode_library_version", activation)


async def python(library, *arguments):
    """Return the error output of a program."""
    line = [sys.executable, *map(str, arguments)]
    with trio.fail_after(120):
        ended = await trio.run_process(
            line, env=library.environment, check=False, capture_stderr=True
        )
    return ended.stderr.decode()


@pytest.mark.parametrize(
    "choice", ["keep", "keep, after a recovery", "replace", "replace with 0.9"]
)
async def test_a_refused_directory_waits_for_the_operator(release_0_9, nursery, tmp_path, choice):
    """0.9 leaves its file behind if it starts after all, which must not count as a refusal."""
    site = RecoveredSite(nursery, tmp_path)
    await site.bootstrap()
    await site.stop("n3")
    await site.wait_converged(site.members)
    place = tmp_path / "new", "--name=n3", "--cluster=counter"
    await python(release_0_9, "-m", "quorum", "backup", "restore", tmp_path / "backup", *place)
    if choice == "keep, after a recovery":
        await python(
            release_0_9, "-m", "quorum", "recover", place[0], "--members=n3,n4,n5", "--yes"
        )
    serve = "-m", "quorum", "serve", "quorum.batteries:Counter", "--data-dir", *place
    serve_once = *serve, "--listen", site.members["n3"], "--", "true"
    assert "still running" in await python(release_0_9, *serve_once)
    with pytest.raises(WrongCluster, match=r"0\.9 refused"):
        await site.start("n3", disk="new")

    if choice.startswith("keep"):
        (tmp_path / "new").rename(tmp_path / "aside")
        await site.start("n3", disk="new")
        await site.wait_converged(site.members)
        return
    if choice == "replace":
        await run("recover", tmp_path / "new", "--members=n3", "--yes")
    else:
        await site.stop("n1", "n2")
        await python(release_0_9, *serve_once)
    await site.start("n3", disk="new")
    await wait_until(lambda: list(site.running) == ["n3"])
    assert 1 == await site.running["n3"].read(Counter.get)


async def test_a_refused_registry_stops_no_server(release_0_9, tmp_path):
    """Its file is outside the journal's directory."""
    bind = f"127.0.0.1:{free_ports(1)[0]}"
    config = catalog.AgentConfig("s1", server=True, bootstrap_expect=1, bind=bind)
    async with catalog.open_catalog(config) as original:
        await original.put("key", b"old")
        await original.backup(tmp_path / "backup")
        place = tmp_path / "new", "--name=spare", "--cluster=default"
        await python(release_0_9, "-m", "quorum", "backup", "restore", tmp_path / "backup", *place)
        assert "still running" in await python(release_0_9, "-c", OPEN_REGISTRY, place[0], bind)

        assert "0.9 refused" in await python(NEW, "-c", OPEN_REGISTRY, place[0], bind)
        await original.put("key", b"new")
