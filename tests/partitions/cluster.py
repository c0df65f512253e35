"""Servers on hosts of their own, and the checks of their history."""

from __future__ import annotations

import json
import time
from collections import Counter
from collections.abc import Sequence
from itertools import product
from math import inf
from pathlib import Path
from random import Random
from typing import Any

import quorum.blocking
from benchmarks.hosts import Host, wait_until
from quorum.testing._linearizability import SearchLimitExceeded
from tests.partitions import server
from tests.partitions.server import CALLERS, PORT, Lists
from tests.simulation.raft.world.linearizability import Operation, unexplained

SECONDS_MAX = 60.0
"""The limit for each wait. It is far above the usual time, for a loaded machine."""

SUCCESSES_MIN = 10
"""The reads and the writes that a caller must complete whenever it can reach a majority."""


class Failure(Exception):
    """The cluster has broken a guarantee."""


class Cluster:
    """Servers that run `server.py`, and all that their callers have recorded."""

    def __init__(self, size: int, folder: Path, bugs: Sequence[str]) -> None:
        numbers = range(10 * size, 11 * size)
        self.hosts = [Host(f"n{number}", number, folder) for number in numbers]
        self._members = {host.name: f"{host.ip}:{PORT}" for host in self.hosts}
        self._bugs = bugs
        self._calls: dict[Host, list[dict[str, Any]]] = {host: [] for host in self.hosts}
        self._read_bytes = dict.fromkeys(self.hosts, 0)
        for host in self.hosts:
            (host.folder / "history").touch()
            self.start(host)

    def start(self, host: Host) -> None:
        """Start a host's server, with the data that it has."""
        host.python(server.__file__, host.name, json.dumps(self._members), *self._bugs)

    def leader_first(self, random: Random) -> list[Host]:
        """Return the leader, and then the other hosts in a random order."""
        with self._connect() as client:
            leader = client.status().leader
        shuffled = random.sample(self.hosts, len(self.hosts))
        return sorted(shuffled, key=lambda host: host.name != leader)

    def expect_progress(self, hosts: Sequence[Host]) -> None:
        """Wait until each caller on these hosts has completed enough new calls."""
        since = time.monotonic()

        def is_behind(host: Host) -> bool:
            if (status := host.processes[-1].poll()) is not None:
                raise Failure(f"{host.name} has exited with status {status}")
            counts = Counter(
                (call["caller"], call["value"] is None)
                for call in self._calls_at(host)
                if "seen" in call and call["invoked"] > since
            )
            return any(counts[kind] < SUCCESSES_MIN for kind in product(CALLERS, (False, True)))

        if not wait_until(lambda: not any(map(is_behind, hosts)), SECONDS_MAX):
            names = ", ".join(host.name for host in hosts if is_behind(host))
            raise Failure(f"too few calls have succeeded at {names} in {SECONDS_MAX:g} s")

    def read_everything(self) -> list[Operation]:
        """Read all lists that were used, so that the history shows the loss of any write."""
        keys, invoked = {operation.key for operation in self.history()}, time.monotonic()
        with self._connect() as client:
            lists = client.read(Lists.get_all)
        now = time.monotonic()
        return [Operation(key, invoked, now, None, tuple(lists.get(key, ()))) for key in keys]

    def history(self) -> list[Operation]:
        """Return all calls so far. An append without a result may take effect at any time."""
        operations = {}
        for host in self.hosts:
            for call in self._calls_at(host):
                seen = tuple(call["seen"]) if "seen" in call else None
                operations[host, call["invoked"], call["value"]] = Operation(
                    call["key"], call["invoked"], call.get("returned", inf), call["value"], seen
                )
        return list(operations.values())

    def _calls_at(self, host: Host) -> list[dict[str, Any]]:
        with (host.folder / "history").open("rb") as file:
            file.seek(self._read_bytes[host])
            for line in file:
                if not line.endswith(b"\n"):
                    break  # it is still being written, and its rest would look like another line
                self._calls[host].append(json.loads(line))
                self._read_bytes[host] += len(line)
        return self._calls[host]

    def _connect(self) -> Any:
        return quorum.blocking.connect(list(self._members.values()), timeout=SECONDS_MAX)


def check_linearizable(history: Sequence[Operation]) -> None:
    """Raise `Failure` unless the checker finds an order for the calls."""
    try:
        key = unexplained(history)
    except SearchLimitExceeded as error:
        raise Failure(f"the history could not be checked: {error}") from None
    if key is not None:
        raise Failure(f"the calls on list {key} are not linearizable")
