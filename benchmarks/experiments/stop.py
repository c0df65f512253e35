"""How long a leader takes to stop after SIGTERM, and when another server leads.

    python -m benchmarks stop [--python OTHER/.venv/bin/python]

Three servers of `quorum serve` hold a dict of this many entries. The leader gets one more write, so
that it has something to save, and then SIGTERM. `--python` runs the servers with another
installation, such as the previous release. Lower is better.
"""

from __future__ import annotations

import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from importlib import import_module
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import Any

from benchmarks.show import finish, parser_for
from quorum.bench.cluster import free_ports
from quorum.bench.show import numbers
from quorum.blocking import connect

SOURCE = """
from dataclasses import dataclass, field
from quorum import command

@dataclass
class Numbers:
    values: dict[str, int] = field(default_factory=dict)

    @command
    def fill(self, start: int, stop: int) -> None:
        self.values.update((f"key-{number}", number) for number in range(start, stop))
"""
"""The class, as a module of its own, which another installation can import too."""

PER_COMMAND = 20_000
COLUMNS = {"entries": "entries", "led": "another server leads, ms", "ended": "process ended, ms"}


def main(argv: list[str] | None = None) -> None:
    """Measure each size, and print the medians."""
    parser = parser_for(__doc__)
    parser.add_argument("--entries", type=numbers, default=[10, 1_000_000])
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--python", default=sys.executable, help="that of the servers")
    options = parser.parse_args(argv)
    if options.quick:
        options.entries, options.runs = [10], 1
    rows = []
    with TemporaryDirectory() as home:
        Path(home, "stopped_numbers.py").write_text(SOURCE, encoding="utf-8")
        sys.path.append(home)
        fill = import_module("stopped_numbers").Numbers.fill
        for entries in options.entries:
            runs = [measure(options.python, home, fill, entries) for _ in range(options.runs)]
            led, ended = (round(1000 * median(column)) for column in zip(*runs, strict=True))
            rows.append({"entries": entries, "led": led, "ended": ended})
    finish("stop", rows, COLUMNS, options)


def measure(python: str, home: str, fill: Any, entries: int) -> tuple[float, float]:
    """Return the seconds from SIGTERM until another server leads, and until the process ends."""
    addresses = {f"n{n}": f"127.0.0.1:{port}" for n, port in enumerate(free_ports(3))}
    members = ",".join(f"{name}={address}" for name, address in addresses.items())
    with ExitStack() as stack:
        data, servers = stack.enter_context(TemporaryDirectory()), {}
        for name in addresses:
            line = [python, "-m", "quorum", "serve", "stopped_numbers:Numbers", "--name", name]
            line += ["--members", members, "--data-dir", f"{data}/{name}", "--log-level", "WARNING"]
            servers[name] = stack.enter_context(
                subprocess.Popen(line, cwd=home, stderr=subprocess.DEVNULL)
            )
            stack.callback(servers[name].kill)
        client = stack.enter_context(connect(members, timeout=60))
        for start in range(0, entries, PER_COMMAND):
            client.do(fill, start, min(entries, start + PER_COMMAND))
        time.sleep(1 + entries * 5e-6)  # snapshots and comparisons of the filling are over
        leader = client.status().leader
        assert leader is not None
        other = next(address for name, address in addresses.items() if name != leader)
        observer = stack.enter_context(connect(other, timeout=60))
        observer.do(fill, 0, 1)
        return _stop(servers[leader], lambda: observer.status().leader in (leader, None))


def _stop(process: subprocess.Popen[bytes], has_no_successor: Any) -> tuple[float, float]:
    def wait() -> float:
        process.wait()
        return time.perf_counter()

    with ThreadPoolExecutor() as threads:
        began, ended = time.perf_counter(), threads.submit(wait)
        process.terminate()
        while has_no_successor():
            time.sleep(0.005)
        return time.perf_counter() - began, ended.result() - began


if __name__ == "__main__":
    main()
