"""The examples for asyncio and threads in docs/guides/event-loops.md run as written."""

from __future__ import annotations

import asyncio
import re
import signal
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from quorum import JournalStorage, Members, MemoryNetwork, StorageError
from quorum.batteries import Counter
from quorum.testing import FaultyDisk

TEXT = (Path(__file__).resolve().parent.parent / "docs/guides/event-loops.md").read_text()
EXAMPLES = dict(re.findall(r"<!-- example: (\w+) -->\n```python\n(.*?)```", TEXT, re.DOTALL))


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "printed"),
    [("asyncio", "[1, 2, 3]\n"), ("blocking", "we have it: True\nit is free: True\n")],
)
def test_the_examples_run_as_written(name, printed):
    """Each runs in a separate process, with warnings treated as errors."""
    line = [sys.executable, "-W", "error", "-c", EXAMPLES[name]]
    done = subprocess.run(line, capture_output=True, text=True, timeout=60, check=False)

    assert (0, printed) == (done.returncode, done.stdout), done.stderr


@pytest.mark.long
def test_the_lifespan_ends_the_process_when_the_server_fails(monkeypatch):
    """It raises SIGTERM, which makes web servers shut down."""
    signals, app, broken = [], SimpleNamespace(state=SimpleNamespace()), []

    def fail(_name, _number):
        if broken:
            raise OSError("the disk is gone")

    members, disk = Members(voters=("ann",)), FaultyDisk(fail)
    names: dict[str, Any] = {
        "Counter": Counter,
        "storage": JournalStorage("/d", node="ann", cluster="c", members=members, disk=disk),
        "links": MemoryNetwork().link("ann"),
    }
    exec(EXAMPLES["lifespan"], names)
    monkeypatch.setattr(signal, "raise_signal", signals.append)

    async def serve():
        async with names["lifespan"](app):
            assert 1 == await app.state.counter.do(Counter.add, 1)
            broken.append(True)
            await app.state.counter.do(Counter.add, 1)

    with pytest.raises(StorageError, match="the disk is gone"):
        asyncio.run(serve())
    assert [signal.SIGTERM] == signals
