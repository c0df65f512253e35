"""The snapshot files of released versions are still restored.

`python -m apps.agent.tests.test_samples 0.5` writes the sample of a release that is not published.
"""

from __future__ import annotations

import gzip
import sys
from pathlib import Path

import pytest
import trio

from catalog import AgentConfig, ProtocolError, Service
from catalog.cluster.backup_file import save
from catalog_agent import snapshots
from catalog_agent.registry import open_agent
from tests.compatibility.test_formats import LATER

SAMPLES = Path(__file__).with_name("samples")
DEV = AgentConfig.dev(name="s1", bind="127.0.0.1:0")
RESTORED = sorted(SAMPLES.glob("*.snapshot"))


@pytest.mark.parametrize("path", RESTORED, ids=lambda path: path.stem)
async def test_a_saved_registry_is_restored(path):
    """The file is that of `catalog snapshot save`."""
    async with open_agent(DEV) as agent:
        await agent.wait_leader()
        await snapshots.restore(agent, path.read_bytes())
        assert ["after", "before", "lock"] == [*await agent.keys("")]


@pytest.mark.parametrize("pack", [bytes, gzip.compress])
def test_a_later_snapshot_of_the_registry_is_refused(pack):
    """It may be compressed."""
    with pytest.raises(ProtocolError, match=LATER):
        snapshots.unpack(pack(b"catalog-snapshot/99\n"))


async def sample() -> bytes:
    """Return the file of a registry with a service, keys and a lock."""
    async with open_agent(DEV) as agent:
        await agent.register(Service("web", port=80, tags=["v1"]))
        for key in ("before", "after"):
            await agent.put(key, b"value")
        await agent.acquire("lock", await agent.create_session("s1", checks=()))
        return b"".join([part async for part in save(agent.ask)])


if __name__ == "__main__":
    (SAMPLES / f"{sys.argv[1]}.snapshot").write_bytes(trio.run(sample))
