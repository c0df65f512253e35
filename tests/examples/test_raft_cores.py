"""The driver in examples/raft_cores.py survives a kill at each write to its files."""

from itertools import count
from pathlib import Path

import pytest

from examples.raft_cores import INITIAL_VOTERS, Cluster


class Killed(Exception):
    """Unwinds a server in the middle of a write."""


class CrashingCluster(Cluster):
    """Kills all servers at one write, so that only their files can preserve a command."""

    def __init__(self, directory, writes):
        super().__init__(directory)
        self.writes_left = writes
        self.writes = set()

    def before(self, operation):
        """Wrap an operation that changes a visible file."""

        def counted(*paths):
            self.writes.add((operation.__name__, paths[-1].parent.name, paths[-1].suffix))
            self.writes_left -= 1
            if self.writes_left == 0:
                paths[0].with_name("temporary").write_bytes(b"torn")
                raise Killed
            return operation(*paths)

        return counted

    def start(self, *names):
        """Start again after a kill."""
        try:
            super().start(*names)
        except Killed:
            super().start(*names)

    def tick(self):
        """Restart the servers after a kill."""
        assert self.now < 60, "the cluster makes no progress"
        try:
            super().tick()
        except Killed:
            names = list(self.servers)
            self.kill(*names)
            self.start(*names)


def write_and_check(cluster):
    """Replace the leader, which later needs a snapshot, and add a member."""
    acknowledged = {}
    cluster.start(*INITIAL_VOTERS)
    for number in range(12):
        if number == 2:
            cluster.kill(former_leader := cluster.leader().name)
        cluster.put(f"key {number}", number)
        acknowledged[f"key {number}"] = number
    cluster.start(former_leader, "dan")
    cluster.add_member("dan")
    assert acknowledged == {key: cluster.get(key) for key in acknowledged}
    while any(server.values != acknowledged for server in cluster.servers.values()):
        cluster.tick()
    assert all(server.raft.snapshot_mark.index for server in cluster.servers.values())


@pytest.mark.long
def test_no_acknowledged_command_is_lost_by_a_kill_at_any_write(tmp_path, monkeypatch):
    """Each run dies one write later, until a run has no such write."""
    monkeypatch.setattr("os.fsync", lambda _file: None)  # a kill does not lose the page cache
    for writes in count(1):
        (directory := tmp_path / str(writes)).mkdir()
        cluster = CrashingCluster(directory, writes)
        with monkeypatch.context() as patch:
            patch.setattr(Path, "replace", cluster.before(Path.replace))
            patch.setattr(Path, "unlink", cluster.before(Path.unlink))
            write_and_check(cluster)
        if cluster.writes_left > 0:
            break

    assert ("replace", "dan", ".snapshot") in cluster.writes
    assert any(operation == "unlink" for operation, _, _ in cluster.writes)
