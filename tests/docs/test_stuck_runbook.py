"""Follows "A server is stuck" in docs/raft/operations.md, with real processes."""

import subprocess
import sys
import time
from contextlib import ExitStack, contextmanager
from importlib import import_module

import pytest

from quorum import Indeterminate
from quorum._cli.app import main
from quorum.blocking import connect
from quorumkit import free_ports

SOURCE = """
from dataclasses import dataclass, field
from quorum import command

@dataclass
class Pools:
    sizes: list[int] = field(default_factory=list)

    @command
    def add_pool(self, size: int) -> list[int]:
        while size > 100: pass
        self.sizes.append(size)
        return self.sizes
"""


def wait_until(condition):
    for _ in range(300):
        if condition():
            return
        time.sleep(0.2)
    pytest.fail("it has not happened within a minute")


@contextmanager
def running(directory, members):
    """Run the servers, and kill them at the end."""
    line = [sys.executable, "-B", "-m", "quorum", "serve", "stuck_pools:Pools", "--members"]
    line.append(",".join(map("=".join, members.items())))
    with ExitStack() as stack, (directory / "log").open("a") as log:
        for name in members:
            own = [*line, "--name", name, "--data-dir", name]
            server = stack.enter_context(subprocess.Popen(own, cwd=directory, stderr=log))
            stack.callback(server.kill)
        yield


@pytest.mark.long
def test_the_runbook_repairs_a_cluster_that_is_stuck_in_a_command(tmp_path, monkeypatch, capsys):
    (source := tmp_path / "stuck_pools.py").write_text(SOURCE)
    monkeypatch.syspath_prepend(tmp_path)
    add_pool = import_module("stuck_pools").Pools.add_pool
    members = {f"s{at}": f"127.0.0.1:{port}" for at, port in enumerate(free_ports(3))}

    with running(tmp_path, members), connect(members.values(), timeout=60) as client:
        client.do(add_pool, 4)
        with connect(members.values(), timeout=8) as hasty, pytest.raises(Indeterminate):
            hasty.do(add_pool, 101)
        wait_until(lambda: "line 11, in add_pool" in (tmp_path / "log").read_text())

    for name in members:
        assert 0 == main(["inspect", str(tmp_path / name), "--calls"])
    assert "add_pool(size=101)" in capsys.readouterr().out
    source.write_text(SOURCE.replace("while size > 100: pass", "if size > 100: raise ValueError"))
    for name in members:
        assert 0 == main(["accept", str(tmp_path / name)])

    with running(tmp_path, members):
        for count, address in enumerate(members.values(), 1):
            with connect(address, timeout=60) as client:
                assert [4] + [8] * count == client.do(add_pool, 8)
        wait_until(lambda: main(["status", members["s0"]]) == 0)
