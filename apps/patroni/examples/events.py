"""Run two Patroni nodes and a witness on loopback through failures, while clients insert rows.

For each event this prints the longest write interruption and the acknowledged rows that were lost.
It needs PostgreSQL and the installation from docs/patroni.md, and takes about five minutes. When
root starts it, the processes run as the user postgres, who must be able to run this Python.
"""

from __future__ import annotations

import argparse
import shutil
import signal
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable
from contextlib import closing
from importlib.util import find_spec
from pathlib import Path
from statistics import mean, median

from apps.patroni.examples.cluster import TIMING, Cluster, wait_until
from benchmarks.show import spread, table

IDLE_SECONDS = 60


def leader_killed(cluster: Cluster) -> None:
    """Kill the primary's machine, and start it again after the failover."""
    cluster.primary.kill()
    cluster.wait_write(cluster.standby)
    cluster.primary.start()


def follower_killed(cluster: Cluster) -> None:
    """Kill the standby's machine, and start it again when the primary continues alone."""
    cluster.standby.kill()
    cluster.wait_write()
    cluster.standby.start()


def all_killed(cluster: Cluster) -> None:
    """Kill all three machines, and start them again."""
    cluster.kill()
    for machine in cluster.machines:
        machine.start()
    cluster.wait_write()


def switchover(cluster: Cluster) -> None:
    """Swap primary and standby with `patronictl`."""
    cluster.patronictl("switchover", "--candidate", cluster.standby.name, "--force")
    cluster.wait_write(cluster.standby)


def disk_replaced(cluster: Cluster) -> None:
    """Start the standby's machine again with an empty disk."""
    cluster.standby.kill()
    cluster.standby.wait_down()
    shutil.rmtree(cluster.standby.disk)
    cluster.standby.start()


def witness_killed(cluster: Cluster) -> None:
    """Run without the witness for a whole TTL. This needs the vote of the replaced machine."""
    cluster.witness.kill()
    time.sleep(TIMING["ttl"])
    cluster.wait_write(cluster.primary)
    cluster.witness.start()


def majority_lost(cluster: Cluster) -> str:
    """Kill two Raft servers until the primary has demoted itself. Both databases keep running."""
    began = time.monotonic()
    cluster.witness.kill()
    cluster.standby.kill(database=False)
    wait_until("it demotes itself", lambda: cluster.primary.ask("patroni").get("role") == "replica")
    seconds = cluster.acknowledged[-1][0] - began
    cluster.witness.start()
    cluster.standby.start()
    return f"the primary demoted itself after {seconds:.1f} s"


def patroni_suspended(cluster: Cluster) -> None:
    """Suspend the primary's Patroni, but not its PostgreSQL, until the standby has taken over."""
    cluster.primary.process.suspend()
    cluster.wait_write(cluster.standby)
    cluster.primary.process.resume()


EVENTS = (
    leader_killed,
    follower_killed,
    all_killed,
    switchover,
    disk_replaced,
    witness_killed,
    majority_lost,
    patroni_suspended,
)


def play(cluster: Cluster, event: Callable[[Cluster], str | None]) -> float:
    """Run an event until the cluster is healthy; print and return the longest interruption."""
    # Each event begins a second after the lock was renewed, so that runs are comparable.
    seen = cluster.primary.ask("patroni").get("dcs_last_seen")
    wait_until(
        "the next cycle", lambda: cluster.primary.ask("patroni").get("dcs_last_seen") != seen
    )
    time.sleep(1)
    start = len(cluster.acknowledged) - 1
    note = event(cluster) or ""
    cluster.wait_healthy()
    cluster.wait_write(cluster.primary)
    gap, lost = cluster.longest_gap(start), cluster.lost_rows()
    line = f"{cluster.store:10}{event.__name__.replace('_', ' '):18}{gap:11.1f} s{lost:11}  {note}"
    print(line.rstrip(), flush=True)
    return gap


def compare(clusters: list[Cluster], runs: int) -> None:
    """Measure both idle clusters concurrently, then inject failures into each in turn."""
    figures: dict[str, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
    processes = [machine.process for cluster in clusters for machine in cluster.machines]
    for process in processes:
        process.cpu_percent()
    time.sleep(IDLE_SECONDS)
    cpu = {process: process.cpu_percent() for process in processes}
    memory = {process: process.memory_info().rss / 1e6 for process in processes}
    for cluster in clusters:
        for what, found in (("idle CPU, %", cpu), ("memory, MB", memory)):
            roles = {"Patroni": cluster.databases, "witness": [cluster.witness]}
            for role, machines in (roles | {"mean of all": cluster.machines}).items():
                figure = mean(found[machine.process] for machine in machines)
                figures[f"{role}: {what}"][cluster.store].append(figure)
        cluster.start_writing()
    for cluster in clusters * runs:
        figures["failover, s"][cluster.store].append(play(cluster, leader_killed))
        play(cluster, all_killed)
        figures["restart of all, s"][cluster.store].append(cluster.restart_seconds())
        waits = [machine.store_seconds() for machine in (cluster.primary, cluster.standby)]
        figures["of that, the primary's store, s"][cluster.store].append(waits[0])
        figures["the standby's store, s"][cluster.store].append(waits[1])
    rows = [
        {"figure": what, "ratio": median(found["quorum"]) / median(found["pysyncobj"])}
        | {store: spread(samples) for store, samples in found.items()}
        for what, found in figures.items()
    ]
    print("\n" + table(rows, {key: key for key in ("figure", "quorum", "pysyncobj", "ratio")}))


def main() -> int:
    """Return 0 if the cluster survived all events without losing an acknowledged row."""
    parser = argparse.ArgumentParser(prog="apps/patroni/examples/run", description=__doc__)
    parser.add_argument("--compare", action="store_true", help="measure beside patroni[raft]")
    parser.add_argument("--runs", type=int, default=3, help="of the comparison")
    debian = max(Path("/usr/lib/postgresql").glob("*/bin"), default=None)
    parser.add_argument("--bin-dir", type=Path, default=debian, required=debian is None)
    parser.add_argument("--keep", action="store_true", help="keep logs and data after a success")
    options = parser.parse_args()
    if find_spec("patroni.dcs.quorum") is None:
        parser.error("first run `python -m quorum_patroni install`")
    if options.compare and find_spec("pysyncobj") is None:
        parser.error("first run `pip install 'patroni[raft]'`")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    directory = Path(tempfile.mkdtemp(prefix="patroni-")).resolve()
    directory.chmod(0o755)
    print(f"Logs and data are in {directory}.\n")
    print(f"{'store':10}{'event':18}{'interruption':>13}{'rows lost':>11}", flush=True)
    with closing(Cluster("quorum", directory / "quorum", options.bin_dir)) as cluster:
        cluster.start()
        if options.compare:
            with closing(Cluster("pysyncobj", directory / "pysyncobj", options.bin_dir)) as other:
                other.start()
                compare([cluster, other], options.runs)
        else:
            cluster.start_writing()
            for event in EVENTS:
                play(cluster, event)
        lost = cluster.lost_rows()
    print(f"\nWith quorum {lost} of {len(cluster.acknowledged)} acknowledged rows were lost.")
    if not lost and not options.keep:
        shutil.rmtree(directory)
    return int(lost > 0)


if __name__ == "__main__":
    sys.exit(main())
