"""The programs of your-own-registry.md run as they are written."""

import os
import re
import subprocess
import sys
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from catalog import blocking
from catalog.cluster.operator import Health
from quorum.bench.cluster import free_ports

DOCS = Path(__file__).resolve().parents[2] / "docs"
PAGE = (DOCS / "tutorials" / "your-own-registry.md").read_text()


def blocks(page, kind):
    return dict(re.findall(rf"<!-- {kind}: (\S+) -->\n```\w+\n(.*?)```", page, re.DOTALL))


@pytest.fixture(autouse=True)
def files(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name, code in blocks(PAGE, "file").items():
        Path(name).write_text(code)
    Path("release2.py").write_text(
        blocks((DOCS / "raft" / "upgrades.md").read_text(), "file")["release2.py"]
    )


def run(*words, stderr=None, **variables):
    line, env = [sys.executable, "-W", "error", *words], os.environ | variables
    return subprocess.check_output(line, text=True, timeout=120, env=env, stderr=stderr)


@contextmanager
def running(*words, **variables):
    with subprocess.Popen([sys.executable, *words], env=os.environ | variables) as process:
        try:
            yield process
        finally:
            process.kill()


@pytest.mark.long
def test_the_registry_runs_in_one_process():
    """The second command is refused with its own sentence."""
    assert f"```text\n{run('first.py')}```" in PAGE


@pytest.mark.long
def test_three_servers_form_a_cluster():
    """A client writes and reads as soon as they have met. SIGTERM ends a server's block."""
    lines = blocks(PAGE, "commands")["servers"]
    addresses = [f"127.0.0.1:{port}" for port in free_ports(3)]
    for number, address in enumerate(addresses, 1):
        lines = lines.replace(f"10.0.0.{number}:8300", address)

    with ExitStack() as stack:
        servers = [stack.enter_context(running(*line.split()[1:])) for line in lines.splitlines()]
        with blocking.connect_node(addresses[0], wait=True, hold=60) as registry:
            registry.ask(Health())

        assert "['a']\n" == run("client.py", addresses[1])
        servers[1].terminate()
        assert 0 == servers[1].wait(timeout=120)


@pytest.mark.long
def test_the_new_release_has_its_command():
    """A server that is alone raises the version at once."""
    program = """
import catalog.blocking
from backends import *
from release2 import PROXY, RemoveSite
with catalog.blocking.open_node(catalog.AgentConfig.dev(bind="127.0.0.1:0"), PROXY) as node:
    node.do(Add(Backend("a", "shop", "10.0.1.1", 8000)))
    print(len(node.read(Backends("shop"))))
    node.do(RemoveSite("shop"))
    print(node.read(Backends("shop")))
"""

    assert "1\n()\n" == run("-c", program)


@pytest.mark.long
def test_a_member_gets_shards_and_is_reported_and_probed():
    """The shards move to it from a member that leaves. Its address leads nowhere."""
    examples = blocks(PAGE, "example")
    program = f"""
import asyncio, builtins, sys
import catalog
from shards import *
lines = asyncio.Queue()
print = lambda *words: lines.put_nowait(" ".join(map(str, words)))
{examples["subscribe"]}
{examples["leader"]}
async def wait_for(*expected):
    missing = set(expected)
    while missing:
        missing.discard(await lines.get())

async def main():
    config = catalog.AgentConfig.dev(bind="127.0.0.1:0")
    async with catalog.aio.open_node(config, DIRECTORY, PROBES) as node:
        async with node.keep(MEMBERS, Member("a", "127.0.0.1:1")):
            reporting = asyncio.create_task(report(node))
            await wait_for("all: ['a']", "a does not answer")
            member = await asyncio.create_subprocess_exec(
                sys.executable, "member.py", node.address, "b", stdout=asyncio.subprocess.PIPE
            )
            first = eval(await member.stdout.readline())
        await wait_for("added b", "removed a")
        while len(eval(await member.stdout.readline())) < 16:
            pass
        member.kill()
        await member.communicate()
        reporting.cancel()
    builtins.print(0 < len(first) < 16)

asyncio.run(main())
"""

    assert "True\n" == run("-c", program)
