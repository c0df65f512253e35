"""`examples/small_registry` needs only public names, and survives kills and partitions."""

import ast
import itertools
import re
import shutil
import socket
import subprocess
import sys
from contextlib import suppress
from inspect import isawaitable
from pathlib import Path

import pytest
import trio

import quorum
import rumor
from benchmarks.hosts import HUB, ISOLATED, Host, create_network, obstacle, shell
from examples.small_registry import Heartbeats, Instance, ServerSettings, open_agent

ROOT = Path(__file__).resolve().parents[2]
SOURCE = "".join(path.read_text() for path in ROOT.glob("examples/small_registry/*.py"))
TUTORIAL = (ROOT / "docs" / "tutorials" / "small-registry.md").read_text()
SEED, WAN_SEED = f"{HUB}:7000", "10.9.0.9:7001"
FOUNDERS = ["s1", "s2", "s3"]


def test_it_is_short_and_uses_only_public_names():
    """It imports no inner module, and touches no private attribute of another object."""
    assert len(SOURCE.splitlines()) <= 400
    imports = re.findall(r"(?:from|import) (?:quorum|rumor|catalog).*", SOURCE)
    assert set(imports) == {"import quorum", "import rumor", "from quorum import command"}
    for package in (quorum, rumor):
        assert set(re.findall(rf"{package.__name__}\.(\w+)", SOURCE)) <= set(package.__all__)
    for node in ast.walk(ast.parse(SOURCE)):
        if isinstance(node, ast.Attribute) and node.attr.startswith("_"):
            assert ast.unparse(node.value) == "self"


def test_the_tutorial_quotes_the_example():
    """Only the indentation differs."""
    for fragment in re.findall(r"(?s)fragment -->\n```python\n(.*?)```", TUTORIAL):
        assert " ".join(fragment.split()) in " ".join(SOURCE.split())


@pytest.mark.long
def test_the_program_of_the_tutorial_runs(tmp_path, monkeypatch):
    """It finds its instance."""
    (program,) = re.findall(r"(?s)try_small_registry.py -->\n```python\n(.*?)```", TUTORIAL)
    monkeypatch.setenv("PYTHONPATH", str(ROOT / "examples"))
    line = [sys.executable, "-c", program]
    assert subprocess.check_output(line, cwd=tmp_path, text=True, timeout=90) == "10.0.0.5:80\n"


@pytest.mark.long
def test_it_loses_no_write_under_kills_and_a_partition(tmp_path, monkeypatch):
    """Each server has a network namespace. This file runs again as a program among them."""
    if problem := obstacle():
        pytest.skip(problem)
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    line = [
        *ISOLATED,
        sys.executable,
        "-m",
        "tests.examples.test_small_registry",
        "run_trial",
        tmp_path,
    ]
    done = subprocess.run(line, capture_output=True, text=True, check=False, timeout=600)
    logs = [f"{log.parent.name}: {log.read_text()[-1500:]}" for log in tmp_path.glob("*/log")]
    assert done.returncode == 0, "\n".join([*logs, done.stderr])


async def run_server(name, host):
    """Run a server, which also provides the service `web`. Raft gets a new port at each start."""
    is_west = name == "w1"
    datacenter, founders, seeds = ("west", [name], []) if is_west else ("east", FOUNDERS, [SEED])
    wan_seeds = [] if is_west else [WAN_SEED]
    server = ServerSettings("data", founders, 7001, wan_seeds, quorum.Config(election_timeout=1.5))
    async with open_agent(
        name, datacenter, bind=f"{host}:7000", seeds=seeds, server=server
    ) as agent:
        agent.register(Instance("web", name), Heartbeats(3600))
        await trio.sleep_forever()


async def expect(get, holds=bool):
    with trio.fail_after(120):
        while True:
            with suppress(quorum.ProposalError):
                value = get()
                if holds(await value if isawaitable(value) else value):
                    return
            await trio.sleep(0.2)


class Trial:
    """The hosts, and a client agent that keeps writing and follows the service `web`."""

    def __init__(self, folder, agent, servers, web):
        numbers = {"s1": 1, "s2": 2, "s3": 3, "s4": 4, "w1": 9}
        self.hosts = {name: Host(name, number, folder) for name, number in numbers.items()}
        self.agent, self.servers, self.web = agent, servers, web
        self.voters, self.acknowledged = set(FOUNDERS), set()

    def start(self, *names):
        for name in names:
            host = self.hosts[name]
            host.python("-m", "tests.examples.test_small_registry", "run_server", name, host.ip)

    async def write(self):
        for key in map(str, itertools.count()):
            with suppress(quorum.ProposalError):
                await self.agent.put(key, b"")
                self.acknowledged.add(key)
            await trio.sleep(0.1)

    async def expect_service(self, names):
        """Wait until writes succeed, and the current cache has just these providers."""
        before = len(self.acknowledged)
        await expect(lambda: len(self.acknowledged) > before + 1 and self.web.watch.connected)
        await expect(lambda: {one.address for one in self.web.instances} == names)

    async def use_checks_and_the_other_datacenter(self):
        api = await self.agent.subscribe("api")
        with socket.create_server((HUB, 8000)):
            self.agent.register(Instance("api", f"{HUB}:8000"))
            await expect(lambda: api.instances)
        await expect(lambda: not api.instances)
        west = await self.agent.subscribe("web", datacenter="west")
        await expect(lambda: west.instances == [Instance("web", "w1")])

    async def cut_off_the_leader(self):
        leader = (await self.servers.status()).leader
        shell(f"ip link set v{leader} nomaster")
        await self.expect_service(self.voters - {leader})
        shell(f"ip link set v{leader} master br0")

    async def replace_the_leader(self):
        leader = (await self.servers.status()).leader
        self.hosts[leader].kill()
        self.voters.remove(leader)
        await self.expect_service(self.voters)
        self.voters.add("s4")
        self.start("s4")
        await expect(self.servers.status, lambda now: set(now.members.everyone) == self.voters)

    async def kill_all_and_lose_a_disk(self):
        first, second, last = (self.hosts[name] for name in sorted(self.voters))
        first.kill()
        second.kill()
        await expect(lambda: not self.web.watch.connected)
        await expect(lambda: self.agent.lookup("web", stale=True))
        last.kill()
        assert self.web.instances
        shutil.rmtree(first.folder / "data")
        self.start(*self.voters)


async def run_trial(folder):
    create_network()
    async with open_agent("app", "east", bind=SEED) as agent, trio.open_nursery() as nursery:
        trial = Trial(Path(folder), agent, await agent.servers(), await agent.subscribe("web"))
        trial.start("w1", *FOUNDERS)
        nursery.start_soon(trial.write)
        for step in (
            trial.use_checks_and_the_other_datacenter,
            trial.cut_off_the_leader,
            trial.replace_the_leader,
            trial.kill_all_and_lose_a_disk,
        ):
            await step()
            await trial.expect_service(trial.voters)
        await expect(trial.servers.status, lambda now: set(now.members.voters) == trial.voters)
        assert set(trial.acknowledged) <= set(await agent.items(""))
        nursery.cancel_scope.cancel()


if __name__ == "__main__":
    trio.run(globals()[sys.argv[1]], *sys.argv[2:])
