"""A minimal `systemctl` for the runbook tests. It runs real unit files as plain processes.

It takes `Environment`, `EnvironmentFile` and `ExecStart` from the unit; it ignores the rest. It
imports only the standard library, because each call starts a new process.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import signal
import subprocess
import sys
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
UNITS = {path.name: path for path in [*ROOT.glob("deploy/*"), *ROOT.glob("apps/*/deploy/*")]}
HOME = Path(os.environ["RUNBOOK_HOME"])
"""For `NAME.pid` and `NAME.log` of each unit."""
PLACES: dict[str, str] = json.loads(os.environ["RUNBOOK_PLACES"])
"""Text substitutions for the unit files."""
ENDED = re.compile(r"State:\tZ.*Threads:\t1\n", re.DOTALL)
"""A process that waits for its parent. Not every Python has `os.pidfd_open`, which would tell."""


def start(name: str) -> None:
    """Start a unit in a session of its own, as systemd does; it outlives this process."""
    template, _, instance = name.partition("@")
    text = UNITS[f"{template}@.service"].read_text().replace("%i", instance)
    for before, after in PLACES.items():
        text = text.replace(before, after)
    found = dict(
        re.findall(r"^(Environment|EnvironmentFile|ExecStart)=-?(.*)$", text, re.MULTILINE)
    )
    words = shlex.split(found.get("Environment", ""))
    file = Path(found.get("EnvironmentFile", "none"))
    words += file.read_text().split() if file.exists() else []
    environment = {**os.environ, **dict(word.split("=", 1) for word in words)}
    with (HOME / f"{name}.log").open("ab") as log:
        process = subprocess.Popen(
            shlex.split(found["ExecStart"]),
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            start_new_session=True,
        )
    (HOME / f"{name}.pid").write_text(str(process.pid))


def stop(name: str, how: int = signal.SIGTERM) -> None:
    """Stop a unit that runs, and wait until it has ended."""
    try:
        path = HOME / f"{name}.pid"
        process = int(path.read_text())
        path.unlink()
        os.kill(process, how)
        while not ENDED.search(Path(f"/proc/{process}/status").read_text()):
            time.sleep(0.01)
    except (FileNotFoundError, ProcessLookupError):
        return


def main(verb: str, *names: str) -> None:
    """Do what the command line says."""
    for name in names:
        if verb in ("stop", "disable", "restart"):
            stop(name)
        if verb in ("start", "enable", "restart"):
            start(name)


if __name__ == "__main__":
    main(*(argument for argument in sys.argv[1:] if argument != "--now"))
