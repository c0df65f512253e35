"""How long a client's writes and watches pause when the leader fails; see `failover --clients`.

Each trial starts three servers and a client, each in its own network namespace. The client connects
to the leader, writes values sequentially and watches them. The leader then fails permanently. The
pause is the longest gap between acknowledged writes, or between watch events.
"""

from __future__ import annotations

import json
import re
import signal
import statistics
import subprocess
import sys
import time
from collections.abc import Sequence
from itertools import pairwise
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from benchmarks.hosts import ISOLATED, Host, create_network, obstacle, wait_until
from benchmarks.peers.etcd_server import find_etcd
from quorum._cli.bench_harness.cluster import Failed
from quorum._cli.bench_harness.show import Progress

PEERS = Path(__file__).parents[1] / "peers"
OUR_PROBE = PEERS / "quorum_probe.py"
ETCD_PROBE = PEERS / "bin" / "etcd-probe"
FAULTS = ("killed", "frozen", "cut off")
KINDS = ("write", "watch")
COLUMNS = {
    "fault": "the leader is",
    "program": "program",
    "trials": "trials",
    "write": "writes pause, median s",
    "write_worst": "worst s",
    "watch": "watches pause, median s",
    "watch_worst": "worst s",
}
START_SECONDS_MAX = 60.0
PAUSE_SECONDS_MAX = 30.0
"""A trial ends after this time, which then counts as the pause."""
AFTER_SECONDS = 1.5
"""A trial goes on for this long after the recovery, because a client may stumble again."""


def measure(trials: int) -> tuple[list[dict[str, Any]], str]:
    """Return a row for each fault and program, and a note on etcd."""
    if problem := obstacle():
        raise Failed(problem)
    programs = ["quorum"]
    note = "To compare with etcd, run `benchmarks/peers/build etcd etcd-probe`, which needs Go."
    if (etcd := find_etcd()) and ETCD_PROBE.exists():
        programs.append("etcd")
        version = subprocess.check_output([etcd, "--version"], text=True).splitlines()[0]
        note = f"{version}, with pre-vote; its Go client gives a write up after 1 s."
    progress, rows = Progress(len(FAULTS) * len(programs) * trials), []
    for fault in FAULTS:
        for program in programs:
            found = []
            for _ in range(trials):
                progress.step(f"{program}: the leader is {fault}")
                found.append(_run_isolated(program, fault))
            row: dict[str, Any] = {"fault": fault, "program": program, "trials": trials}
            for kind in KINDS:
                pauses = [result[kind] for result in found]
                row |= {kind: statistics.median(pauses), f"{kind}_worst": max(pauses)}
            rows.append(row)
    progress.close()
    return rows, note


def _run_isolated(program: str, fault: str) -> dict[str, float]:
    with TemporaryDirectory() as folder:
        command = [*ISOLATED, sys.executable, "-m", __name__, program, fault, folder]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        raise Failed(f"a trial of {program} has failed: {done.stderr[-2000:]}")
    pauses: dict[str, float] = json.loads(done.stdout)
    return pauses


def trial(program: str, fault: str, folder: Path) -> dict[str, float]:
    """Return the pauses of writes and of watches, in seconds."""
    create_network()
    *servers, client = (Host(f"n{number}", number, folder) for number in range(1, 5))
    for server in servers:
        (_start_etcd if program == "etcd" else _start_ours)(server, servers)
    if not wait_until(lambda: any(map(_term_as_leader, servers)), START_SECONDS_MAX):
        raise Failed(f"no leader was elected: {servers[0].output}")
    leader, *others = sorted(servers, key=_term_as_leader, reverse=True)
    probe = [ETCD_PROBE] if program == "etcd" else [sys.executable, "-u", OUR_PROBE, "probe"]
    client.start(*probe, *(f"{host.ip}:7000" for host in (leader, *others)))
    if not wait_until(lambda: len(_times(client, "watch")) >= 20, START_SECONDS_MAX):
        raise Failed(f"the client does not work: {client.output}")
    leader, *others = sorted(servers, key=_term_as_leader, reverse=True)  # it may have changed

    if fault == "cut off":
        leader.cut_off(*others, client)
    else:
        leader.processes[0].send_signal(signal.SIGKILL if fault == "killed" else signal.SIGSTOP)
    began = time.time()

    def has_recovered() -> bool:
        return all(sum(at > began for at in _times(client, kind)) >= 3 for kind in KINDS)

    if wait_until(has_recovered, PAUSE_SECONDS_MAX):
        time.sleep(AFTER_SECONDS)
    return {kind: _longest_pause(_times(client, kind), began, time.time()) for kind in KINDS}


def _start_ours(host: Host, servers: Sequence[Host]) -> None:
    host.python(
        OUR_PROBE,
        "serve",
        host.name,
        ",".join(f"{server.name}={server.ip}:7000" for server in servers),
    )


def _start_etcd(host: Host, servers: Sequence[Host]) -> None:
    peers, clients = f"http://{host.ip}:7001", f"http://{host.ip}:7000"
    host.start(
        find_etcd(),
        f"--name={host.name}",
        "--pre-vote",
        f"--initial-cluster={','.join(f'{peer.name}=http://{peer.ip}:7001' for peer in servers)}",
        f"--listen-peer-urls={peers}",
        f"--initial-advertise-peer-urls={peers}",
        f"--listen-client-urls={clients}",
        f"--advertise-client-urls={clients}",
    )


def _term_as_leader(server: Host) -> int:
    return max(map(int, re.findall(r"became leader at term (\d+)", server.output)), default=0)


def _times(client: Host, kind: str) -> list[float]:
    return [float(at) for at in re.findall(rf"^{kind} ([\d.]+)\n", client.output, re.MULTILINE)]


def _longest_pause(times: Sequence[float], began: float, ended: float) -> float:
    moments = [began, *(at for at in times if at > began), ended]
    return max(later - earlier for earlier, later in pairwise(moments))


if __name__ == "__main__":
    print(json.dumps(trial(sys.argv[1], sys.argv[2], Path(sys.argv[3]))))
