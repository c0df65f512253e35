"""A cluster of the real quorumkit 0.5.0 is upgraded, with one clean stop of all servers.

It is then restarted server by server under writes, which is how later releases will be upgraded. A
registry of 0.5 cannot be upgraded in place, so a new one has only that second step.

Each server and client is a process of `application.py`. The old ones import the library as it was
released, which is taken from the history of this repository.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from io import BytesIO
from itertools import pairwise
from pathlib import Path
from typing import Any
from zipfile import ZipFile

import pytest

import quorum
from quorumkit import free_ports

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(sys.platform == "win32", reason="it has only been tried with POSIX signals"),
]

ROOT = Path(__file__).parents[2]
OLD_VERSION, OLD_COMMIT = "0.5.0", "05dc7b54"
NEW = Path(quorum.__file__).parents[1]
SERVERS = ("ann", "bob", "cem")
CLIENTS = ("first-client", "second-client")
PATIENCE_SECONDS = 180
"""A wait that takes longer has failed, however busy the machine is."""


@pytest.fixture(scope="module")
def old(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A folder with what the wheel of the old release installs. It needs no other dependencies."""
    command = ["git", "archive", "--format=zip", f"{OLD_COMMIT}:src"]
    try:
        archive = subprocess.run(command, cwd=ROOT, capture_output=True, check=True).stdout
    except (FileNotFoundError, subprocess.CalledProcessError):
        pytest.skip(f"it needs git and a clone with the commit {OLD_COMMIT}, release {OLD_VERSION}")
    folder = tmp_path_factory.mktemp("old")
    ZipFile(BytesIO(archive)).extractall(folder)
    metadata = folder / f"quorumkit-{OLD_VERSION}.dist-info" / "METADATA"
    metadata.parent.mkdir()
    metadata.write_text(f"Metadata-Version: 2.4\nName: quorumkit\nVersion: {OLD_VERSION}\n")
    return folder


class Process:
    """One run of the application, with the library in the folder `library`."""

    def __init__(self, arguments: list[str], library: Path, output: Path) -> None:
        self.library = library
        self.output, self.log = output.with_suffix(".json"), output.with_suffix(".log")
        environment = os.environ | {"PYTHONPATH": str(library), "PYTHONDONTWRITEBYTECODE": ""}
        with self.output.open("w") as stdout, self.log.open("w") as stderr:
            self.child = subprocess.Popen(
                [sys.executable, Path(__file__).with_name("application.py"), *arguments],
                cwd=output.parent,
                env=environment,
                stdin=subprocess.PIPE,
                stdout=stdout,
                stderr=stderr,
            )

    def events(self, kind: str) -> list[Any]:
        """Return the details of each report of this kind so far."""
        lines = self.output.read_text().split("\n")[:-1]
        return [json.loads(line)[1:] for line in lines if line.startswith(f'["{kind}"')]

    def end(self, *, kill: bool) -> int:
        if kill:
            self.child.kill()
        self.child.stdin.close()
        return self.child.wait(PATIENCE_SECONDS)


class Cluster:
    """The processes of a class or of a registry, and what an operator does with them."""

    def __init__(self, kind: str, folder: Path) -> None:
        self.kind, self.folder = kind, folder
        ports = zip(SERVERS, free_ports(len(SERVERS)), strict=True)
        self.members = ",".join(f"{name}=127.0.0.1:{port}" for name, port in ports)
        self.running: dict[str, Process] = {}
        self.started: list[Process] = []

    def start(self, name: str, library: Path) -> None:
        output = self.folder / f"{len(self.started):02}-{name}"
        self.running[name] = Process([self.kind, name, self.members], library, output)
        self.started.append(self.running[name])

    def stop(self, name: str, *, kill: bool = False) -> None:
        process = self.running.pop(name)
        assert process.end(kill=kill) == 0 or kill, process.log.read_text()

    def events(self, kind: str) -> list[Any]:
        return [event for process in self.started for event in process.events(kind)]

    def counts(self, names: Iterable[str], *kinds: str) -> dict[tuple[str, str], int]:
        """Return how many events of each kind each of these processes has reported."""
        return {(one, kind): len(self.running[one].events(kind)) for one in names for kind in kinds}

    def wait_for_more_than(self, counts: dict[tuple[str, str], int]) -> None:
        deadline = time.monotonic() + PATIENCE_SECONDS
        for (name, kind), count in counts.items():
            while len(self.running[name].events(kind)) == count:
                for process in self.running.values():
                    assert process.child.poll() is None, process.log.read_text()
                assert time.monotonic() < deadline, f"{name} has not reported {kind!r}"
                time.sleep(0.1)

    def wait_for_log(self, name: str, text: str) -> None:
        deadline = time.monotonic() + PATIENCE_SECONDS
        while text not in self.running[name].log.read_text():
            assert time.monotonic() < deadline, f"{name} has not logged {text!r}"
            time.sleep(0.1)

    def order(self, names: Sequence[str], *order: object) -> list[Any]:
        """Let these processes carry out an order of `application.ORDERS`; return their results."""
        before = self.counts(names, "done")
        for name in names:
            self.running[name].child.stdin.write(json.dumps(order).encode() + b"\n")
            self.running[name].child.stdin.flush()
        self.wait_for_more_than(before)
        return [self.running[name].events("done")[-1][0] for name in names]

    def wait_for_writes(self) -> None:
        """Wait until each process has written and seen writes, and each client has had the lock.

        The lock of a registry's first client may wait for as long as that client's agent is down.
        """
        counts = self.counts(self.running, "priced", "watched")
        if all(name in self.running for name in SERVERS):
            counts |= self.counts(CLIENTS, "held")
        self.wait_for_more_than(counts)

    def make_leader(self, name: str) -> None:
        self.order([one for one in SERVERS if one in self.running], "follow", name)
        self.wait_for_writes()

    def roll_out(self, library: Path) -> None:
        """Restart each server with this library while it leads, and then let it lead again.

        The first server returns to a leader that has no log for it, so it gets a snapshot of the
        other release. The second one is killed, so it replays a journal of the other release.
        """
        for name in SERVERS:
            self.make_leader(name)
            self.stop(name, kill=name == SERVERS[1])
            if name == SERVERS[0]:
                self.make_leader(SERVERS[1])
                self.order(SERVERS[1:], "drop_log")
            self.start(name, library)
            self.order([name], "become_ready")
            self.make_leader(name)
            if name == SERVERS[0]:
                self.order(SERVERS, "compare")  # this server against two of the other release
                if "agent" in self.running:
                    self.stop("agent")
                    self.start("agent", library)
        self.order(SERVERS, "compare")
        self.check_contents()

    def check_contents(self) -> None:
        """Each process reads each acknowledged write once, where its writer was told it is."""
        acknowledged, refused = self.events("sold"), self.events("refused")
        priced = [item for (item,) in self.events("priced")]
        for contents in self.order([*self.running], "read", priced):
            places = {item: place for place, item in enumerate(contents["sold"], 1)}
            assert [] == [item for item, times in Counter(contents["sold"]).items() if times > 1]
            assert [] == [item for item, place in acknowledged if places.get(item) != place]
            assert [] == [item for (item,) in refused if item in places]
            assert [] == contents["without_price"]
            if self.kind == "registry":
                assert ["agent", *SERVERS] == contents["services"]


@pytest.fixture(params=["class", "registry"])
def cluster(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Cluster]:
    cluster = Cluster(request.param, tmp_path)
    yield cluster
    for process in cluster.started:
        process.end(kill=True)
        print(f"--- {process.log.name}, {process.library}\n{process.log.read_text()[-3000:]}")


def test_a_cluster_of_the_previous_release_is_upgraded(cluster, old):
    """No acknowledged write is lost or doubled. A server that is upgraded alone is refused."""
    everybody = [*SERVERS, *(["agent"] if cluster.kind == "registry" else []), *CLIENTS]
    if cluster.kind == "class":
        for name in everybody:
            cluster.start(name, old)
        cluster.order(SERVERS, "become_ready")
        cluster.wait_for_writes()

        cluster.stop("ann")
        cluster.start("ann", NEW)
        cluster.wait_for_log("ann", "speaks version 7 of the Raft protocol")
        for name in reversed(everybody):
            cluster.stop(name)
    for name in everybody:
        cluster.start(name, NEW)
    cluster.order(SERVERS, "become_ready")
    cluster.roll_out(NEW)

    turns = sorted(cluster.events("held"), key=lambda turn: turn[1])
    for (token, _, last), (next_token, next_first, _) in pairwise(turns):
        assert token < next_token
        assert last < next_first, "two clients had the lock at once"
    for process in cluster.started:
        assert [[str(process.library / "quorum" / "__init__.py")]] == process.events("imported")
        lines = process.log.read_text().splitlines()
        assert [] == [line for line in lines if " ERROR " in line or " differs" in line]
