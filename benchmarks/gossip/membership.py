"""Compares `rumor` with other gossip libraries on real loopback sockets.

    python -m benchmarks gossip [--agents 50] [--rounds 5] [--rest 20] [--profile lan|local]
        [--keys] [--of rumor,kinship,memberlist] [--kinship-python FILE] [--kills 10]
        [--json] [--quick]

`--kills` measures only failure detection: that many agents join and are killed, one at a time.
Build the memberlist program with `benchmarks/peers/build memberlist`.

Each process runs ten agents, each with its own sockets. Fifty Python processes would overload a
core, and a single process would hide the cost of a neighbour's work. An agent that joins, is
killed, leaves or is paused runs in a separate process, started in advance.

All timestamps come from CLOCK_MONOTONIC, read in the process where the event occurs. "half" and
"all" are the times by which half and all of the other members have reported the change. A change
that does not reach all members within 90 s counts as missed and is not timed.

Idle traffic is read from the loopback interface's counters, so nothing else may use it: run the
benchmark under `unshare -n`, after `ip link set lo up`. IP and UDP headers are subtracted, because
the memberlist program does not count them. CPU time is the total of all processes divided by the
number of agents. kinship is the PyPI package, used through its blocking API. memberlist runs in a
separate program (one process, one thread pool), which does its own timing.
"""

from __future__ import annotations

import argparse
import json
import os
import random
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from benchmarks import show
from benchmarks.peers.hints import report_missing

BENCHMARKS = Path(__file__).resolve().parents[1]
MEMBERLIST = BENCHMARKS / "peers" / "bin" / "memberlist"
CROWD = 10
TIMEOUT = 90.0
HEADER_BYTES = 28
"""The size of the IP and UDP headers of a datagram."""


class Host:
    """One process with agents in it."""

    def __init__(self, command: list[str], heard: Callable[[dict[str, Any]], None]) -> None:
        self.process = subprocess.Popen(
            command,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            start_new_session=True,  # SIGSTOP in an orphaned process group can cause SIGHUP
        )
        self._heard = heard
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def _read(self) -> None:
        assert self.process.stdout is not None
        for line in self.process.stdout:
            self._heard(json.loads(line))

    def order(self, **words: Any) -> None:
        """Send one command."""
        assert self.process.stdin is not None
        self.process.stdin.write(json.dumps(words) + "\n")
        self.process.stdin.flush()

    def cpu(self) -> float:
        """Return the CPU seconds used so far."""
        fields = Path(f"/proc/{self.process.pid}/stat").read_text().rsplit(")", 1)[1].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def end(self) -> None:
        """Kill the process, even if it is stopped, and read its remaining output."""
        self.process.kill()
        self.process.wait()
        self._reader.join()
        for pipe in (self.process.stdin, self.process.stdout):
            if pipe is not None:
                with suppress(BrokenPipeError):
                    pipe.close()


class Cluster:
    """All processes of one library, and their output."""

    def __init__(self, command: list[str]) -> None:
        self.command = command
        self.hosts: list[Host] = []
        self.home: dict[str, Host] = {}
        self.addresses: dict[str, list[Any]] = {}
        self.said: list[dict[str, Any]] = []
        self.updated = threading.Condition()

    def hear(self, words: dict[str, Any]) -> None:
        """Record one line of a process's output."""
        with self.updated:
            self.said.append(words)
            self.updated.notify_all()

    def host(self) -> Host:
        """Start another process."""
        host = Host(self.command, self.hear)
        self.hosts.append(host)
        return host

    def until(self, found: Callable[[], Any], timeout: float = TIMEOUT) -> Any:
        """Wait until `found` returns a result, or until the timeout."""
        with self.updated:
            self.updated.wait_for(found, timeout)
            return found()

    def one(self, ev: str, since: int, **words: Any) -> dict[str, Any]:
        """Wait for one line."""

        def found() -> dict[str, Any] | None:
            for said in self.said[since:]:
                if said["ev"] == ev and all(said[key] == word for key, word in words.items()):
                    return said
            return None

        line = self.until(found)
        assert line is not None, f"nobody said {ev} {words}"
        result: dict[str, Any] = line
        return result

    def start(self, name: str, host: Host) -> float:
        """Start an agent in a process, and return its start time."""
        since = len(self.said)
        others = list(self.addresses.values())
        seeds = [random.choice(others)] if others else []
        host.order(do="start", name=name, seeds=seeds)
        started = self.one("started", since, name=name)
        self.home[name], self.addresses[name] = host, started["address"]
        return float(started["t"])

    def forget(self, name: str) -> Host:
        """Stop tracking an agent, and return its process."""
        del self.addresses[name]
        return self.home.pop(name)

    def spread(
        self, ev: str, about: str, began: float, since: int, among: list[str]
    ) -> dict[str, float | int | None]:
        """Wait for these agents to report an event; return when half and when all had done so."""
        wanted = set(among)

        def times() -> dict[str, float]:
            found: dict[str, float] = {}
            for said in self.said[since:]:
                if said["ev"] == ev and said.get("about") == about and said["at"] in wanted:
                    found.setdefault(said["at"], said["t"] - began)
            return found

        self.until(lambda: len(times()) == len(wanted))
        ordered = sorted(times().values())
        missed = len(wanted) - len(ordered)
        return {
            "half": ordered[len(wanted) // 2] if missed <= len(wanted) // 2 else None,
            "all": None if missed else ordered[-1],
            "missed": missed,
        }

    def accusations(self, since: int, **words: str) -> int:
        """Return the number of suspicions and failure reports."""
        return sum(
            said["ev"] in ("suspected", "failed")
            and all(said[key] == word for key, word in words.items())
            for said in self.said[since:]
        )


@contextmanager
def running(command: list[str]) -> Iterator[Cluster]:
    """Kill all processes when the measurement ends."""
    cluster = Cluster(command)
    try:
        yield cluster
    finally:
        for host in cluster.hosts:
            if host.process.poll() is None:
                host.end()


def loopback() -> tuple[int, int]:
    """Packets and bytes that left through the loopback interface so far."""
    for line in Path("/proc/net/dev").read_text().splitlines():
        name, _, counts = line.partition(":")
        if name.strip() == "lo":
            fields = counts.split()
            return int(fields[9]), int(fields[8])
    return 0, 0


def measure(command: list[str], arguments: argparse.Namespace) -> dict[str, list[Any]]:
    """Measure one library, and return the values by row name."""
    rows: dict[str, list[Any]] = {}
    names = [f"n{i}" for i in range(arguments.agents)]
    with running(command) as cluster:
        began = time.monotonic()
        for i, name in enumerate(names):
            cluster.start(name, cluster.hosts[-1] if i % CROWD else cluster.host())
        rows["boot, all know all, s"] = [boot(cluster, names, began)]
        time.sleep(arguments.settle)
        if arguments.kills:
            kills = [crash(cluster, names, f"killed{number}") for number in range(arguments.kills)]
            return {row: [kill[row] for kill in kills] for row in kills[0]}
        rows |= rest(cluster, names, arguments.rest)
        for number in range(arguments.rounds):
            if number:
                time.sleep(arguments.settle)  # what was paused and ended is forgotten by then
            for row, value in trial(cluster, names, number, arguments.pause).items():
                rows.setdefault(row, []).append(value)
    return rows


def boot(cluster: Cluster, names: list[str], began: float) -> float | None:
    """Wait until every agent knows all the others."""

    def latest() -> float | None:
        known = {(s["at"], s["about"]): s["t"] for s in cluster.said if s["ev"] == "joined"}
        pairs = [known.get((at, about)) for at in names for about in names if at != about]
        return None if None in pairs else max(t for t in pairs if t is not None) - began

    result: float | None = cluster.until(latest)
    return result


def rest(cluster: Cluster, names: list[str], seconds: float) -> dict[str, list[Any]]:
    """Measure an idle cluster."""
    since = len(cluster.said)
    cpu = sum(host.cpu() for host in cluster.hosts)
    packets, octets = loopback()
    began = time.monotonic()
    time.sleep(seconds)
    agent_seconds = (time.monotonic() - began) * len(names)
    packets_after, octets_after = loopback()
    payload = octets_after - octets - HEADER_BYTES * (packets_after - packets)
    used = sum(host.cpu() for host in cluster.hosts) - cpu
    return {
        "at rest, packets /s/agent": [(packets_after - packets) / agent_seconds],
        "at rest, payload bytes /s/agent": [payload / agent_seconds],
        "at rest, % of a core/agent": [100 * used / agent_seconds],
        "at rest, accusations": [cluster.accusations(since)],
    }


def cells(what: str, spread: dict[str, float | int | None]) -> dict[str, Any]:
    """Return the times of one change by row name."""
    return {
        f"{what}, half, s": spread["half"],
        f"{what}, all, s": spread["all"],
        f"{what}, missed": spread["missed"],
    }


def join(cluster: Cluster, names: list[str], name: str) -> dict[str, Any]:
    """Measure the join of an agent in a process of its own."""
    host = cluster.host()
    time.sleep(0.5)  # start the process in advance
    since = len(cluster.said)
    return cells("join", cluster.spread("joined", name, cluster.start(name, host), since, names))


def crash(cluster: Cluster, names: list[str], name: str) -> dict[str, Any]:
    """Let an agent join, and measure its crash a second later."""
    join(cluster, names, name)
    time.sleep(1.0)
    since, began = len(cluster.said), time.monotonic()
    cluster.forget(name).end()
    return cells("killed, failed", cluster.spread("failed", name, began, since, names))


def trial(cluster: Cluster, names: list[str], number: int, pause: float) -> dict[str, Any]:
    """Measure a user event, a crash, a join, a leave and a pause."""
    since, payload = len(cluster.said), f"{number}".rjust(128, ".")
    teller = random.choice(names)
    cluster.home[teller].order(do="broadcast", name=teller, payload=payload)
    began = cluster.one("said", since)["t"]
    row = cells("event", cluster.spread("user", payload, began, since, names))

    row |= crash(cluster, names, f"killed{number}")

    row |= join(cluster, names, f"left{number}")
    since = len(cluster.said)
    leaver = cluster.forget(f"left{number}")
    leaver.order(do="leave", name=f"left{number}")
    began = cluster.one("leaving", since)["t"]
    row |= cells("leave", cluster.spread("left", f"left{number}", began, since, names))
    row["leave, called a failure"] = cluster.accusations(since, about=f"left{number}")
    leaver.end()

    join(cluster, names, f"paused{number}")
    time.sleep(min(2.0, pause))
    since, paused = len(cluster.said), cluster.forget(f"paused{number}")
    os.kill(paused.process.pid, signal.SIGSTOP)
    time.sleep(pause)
    os.kill(paused.process.pid, signal.SIGCONT)
    time.sleep(min(3.0, pause))
    row["pause, accusations by the paused"] = cluster.accusations(since, at=f"paused{number}")
    row["pause, accusations of the paused"] = cluster.accusations(since, about=f"paused{number}")
    paused.end()
    return row


MEMBERLIST_ROWS = {
    "boot one after the other until all know all, secs": "boot, all know all, s",
    "at rest, per node, udp_packets_s": "at rest, packets /s/agent",
    "at rest, per node, udp_bytes_s": "at rest, payload bytes /s/agent",
    "at rest, per node, tcp_bytes_s": "at rest, bytes by stream /s/agent",
    "at rest, per node, cpu_pct": "at rest, % of a core/agent",
    "join known, p50_s": "join, half, s",
    "join known, all_s": "join, all, s",
    "killed, marked dead, p50_s": "killed, failed, half, s",
    "killed, marked dead, all_s": "killed, failed, all, s",
    "serf user event, p50_s": "event, half, s",
    "serf user event, all_s": "event, all, s",
}
"""Maps the memberlist program's output keys to our row names."""


def memberlist(arguments: argparse.Namespace) -> dict[str, list[Any]]:
    """Run the program for memberlist, and for serf's events."""
    rows: dict[str, list[Any]] = {}
    program = [str(MEMBERLIST), "-n", str(arguments.agents), "-settle", str(arguments.settle)]
    program += ["-rounds", str(arguments.kills or arguments.rounds)]
    runs = [["-rest", "0.1"]] if arguments.kills else [["-rest", str(arguments.rest)], ["-serf"]]
    for more in runs:
        command = [*program, *more]
        done = subprocess.run(command, capture_output=True, text=True, check=True)
        for line in done.stdout.splitlines():
            said = json.loads(line)
            for key, value in said.items():
                if row := MEMBERLIST_ROWS.get(f"{said['what']}, {key}"):
                    rows.setdefault(row, []).append(value)
    return {row: rows[row] for row in rows if not arguments.kills or row.startswith("killed")}


def table(results: dict[str, dict[str, list[Any]]]) -> str:
    """Format the median and the range of each figure for each library."""
    rows: dict[str, dict[str, str]] = {}
    for library, result in results.items():
        for figure, values in result.items():
            row = rows.setdefault(figure, {"figure": figure})
            if measured := [value for value in values if value is not None]:
                row[library] = show.spread(measured)
    return show.table(list(rows.values()), {name: name for name in ("figure", *results)})


def main(words: Sequence[str] | None = None) -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--agents", type=int, default=50)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--rest", type=float, default=20.0, help="idle seconds to measure")
    parser.add_argument("--settle", type=float, default=10.0, help="seconds to wait before --rest")
    parser.add_argument("--pause", type=float, default=5.0, help="seconds of SIGSTOP")
    parser.add_argument("--profile", choices=["lan", "local"], default="lan")
    parser.add_argument("--keys", action="store_true", help="encrypt all gossip")
    parser.add_argument("--of", default="rumor", help="comma-separated libraries to measure")
    parser.add_argument("--kinship-python", default=sys.executable)
    parser.add_argument("--kills", type=int, help="measure only this many crashes")
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--quick", action="store_true", help="a short smoke test")
    arguments = parser.parse_args(words)
    libraries = arguments.of.split(",")
    if "memberlist" in libraries and not MEMBERLIST.exists():
        report_missing("memberlist")
        libraries.remove("memberlist")
    if arguments.quick:
        arguments.agents, arguments.rounds, arguments.profile = 4, 1, "local"
        arguments.rest, arguments.settle, arguments.pause = 0.5, 0.5, 1.0
        arguments.kills = arguments.kills and 1
    options = ["--profile", arguments.profile]
    if arguments.keys:
        options += ["--key", os.urandom(32).hex()]
    pythons = {"rumor": sys.executable, "kinship": arguments.kinship_python}
    results = {}
    for library in libraries:
        if library == "memberlist":
            results["memberlist, serf"] = memberlist(arguments)
        else:
            program = str(BENCHMARKS / "peers" / f"{library}_host.py")
            results[library] = measure([pythons[library], program, *options], arguments)
    sys.stdout.write((json.dumps(results) if arguments.json else table(results)) + "\n")


if __name__ == "__main__":
    main()
