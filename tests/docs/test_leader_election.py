"""The services of docs/tutorials/leader-election.md run as written, in three uvicorn servers."""

import asyncio
import re
import runpy
import signal
import sqlite3
import sys
import time
from contextlib import closing, suppress

import httpx
import pytest

from quorumkit import free_ports
from tests.docs.test_web_applications import ROOT, start, wait_until  # noqa: F401 - a fixture

NAMES = ("ann", "bob", "cem")
TEXT = (ROOT / "docs/tutorials/leader-election.md").read_text()
FILES = dict(re.findall(r"<!-- file: (\S+) -->\n```python\n(.*?)```", TEXT, re.DOTALL))


@pytest.fixture
def home(tmp_path):
    for name in ("service.py", "invoices.py"):
        (tmp_path / name).write_text(FILES[name])
    return tmp_path


def senders(home):
    """Return the token and the name of each holder, in the order of their first invoices."""
    with closing(sqlite3.connect(home / "invoices.db")) as db, suppress(sqlite3.OperationalError):
        return list(dict.fromkeys(db.execute("SELECT * FROM invoices ORDER BY rowid")))
    return []


def test_a_stale_fencing_token_writes_nothing(home, monkeypatch):
    """An instance that was paused cannot write after its successor."""
    monkeypatch.chdir(home)
    monkeypatch.setenv("QUORUM_NAME", "ann")
    send_invoices = runpy.run_path("invoices.py")["send_invoices"]
    asyncio.run(send_invoices(7))
    with pytest.raises(PermissionError):
        asyncio.run(send_invoices(5))
    assert [(7, "ann")] == senders(home)


@pytest.mark.long
def test_the_job_fails_over_after_a_signal_and_after_a_kill(home, start, capfd):  # noqa: F811
    """Before that, a lone instance answers HTTP, and exits on SIGTERM."""
    ports = free_ports(6)
    http = dict(zip(NAMES, ports[3:], strict=True))
    members = ",".join(f"{name}=127.0.0.1:{port}" for name, port in zip(NAMES, ports, strict=False))

    def start_copy(name):
        variables = {"QUORUM_NAME": name, "QUORUM_DATA_DIR": name, "QUORUM_MEMBERS": members}
        return start(f"uvicorn service:app --port {http[name]} --no-access-log", home, **variables)

    def ask(name, method="GET", path="/ready"):
        with suppress(httpx.TransportError):
            url = f"http://127.0.0.1:{http[name]}{path}"
            return httpx.request(method, url, trust_env=False, timeout=30).status_code

    def terminate(process):
        process.send_signal(signal.SIGTERM)
        process.wait(60)
        assert "Application shutdown complete" in (log := capfd.readouterr().err)
        assert "Traceback" not in log

    alone = start_copy("ann")
    wait_until(lambda: ask("ann") == 503)
    terminate(alone)

    copies = {name: start_copy(name) for name in NAMES}
    wait_until(lambda: all(ask(name) == 200 for name in NAMES) and senders(home))
    assert 200 == ask("bob", "PUT", "/settings/pause?value=0.1")
    [(_, first)] = senders(home)

    terminate(copies[first])
    wait_until(lambda: len(senders(home)) == 2)
    copies[first] = start_copy(first)
    wait_until(lambda: ask(first) == 200)

    _, second = senders(home)[1]
    copies[second].kill()
    wait_until(lambda: len(senders(home)) == 3)
    tokens, names = zip(*senders(home), strict=True)
    assert tokens[0] < tokens[1] < tokens[2]
    assert names[0] != names[1] != names[2]


@pytest.mark.long
def test_a_rolling_restart_of_workers_skips_and_repeats_no_run(tmp_path, start):  # noqa: F811
    """The nightly job is due each second here. Two workers on each machine save CPU time."""
    job = """import asyncio
    await asyncio.sleep(0.3)
    with open("runs", "a") as file:
        file.write(f"{run.due.timestamp():.0f} {run.attempt} {os.getpid()}\\n")"""
    service = FILES["nightly.py"].replace('"0 4 * * *"', '"* * * * * *"')
    service = re.sub(r"print\(.*", lambda _: job, service)
    service = service.replace(
        "yield", 'open(f"worker-{os.getpgrp()}-{os.getpid()}", "w").close(); yield'
    )
    (tmp_path / "nightly.py").write_text("import os\n" + service)
    (tmp_path / "runs").touch()
    ports = free_ports(6)
    members = ",".join(f"{name}=127.0.0.1:{port}" for name, port in zip(NAMES, ports, strict=False))

    def start_machine(name):
        variables = {"QUORUM_NAME": name, "QUORUM_DATA_DIR": name, "QUORUM_MEMBERS": members}
        options = f"--port {ports[3 + NAMES.index(name)]} --workers 2"
        server = f"quorum serve quorum.batteries:Schedules -- {sys.executable} -m"
        return start(f"{server} uvicorn nightly:app {options}", tmp_path, **variables)

    def runs():
        return [[*map(int, line.split())] for line in (tmp_path / "runs").read_text().splitlines()]

    def wait_for_workers_and_runs(machine):
        wait_until(lambda: len([*tmp_path.glob(f"worker-{machine.pid}-*")]) == 2)
        count = len(runs())
        wait_until(lambda: len(runs()) >= count + 2 and runs()[-1][0] > time.time() - 3)

    machines = {name: start_machine(name) for name in NAMES}
    for machine in machines.values():
        wait_for_workers_and_runs(machine)
    before = len(runs()) - 1
    for name in NAMES:
        machines[name].terminate()
        machines[name].wait(60)
        machines[name] = start_machine(name)
        wait_for_workers_and_runs(machines[name])

    due_times, attempts, workers = zip(*runs()[before:], strict=True)
    assert list(range(due_times[0], due_times[-1] + 1)) == list(due_times)
    assert {1} == set(attempts)
    assert len(set(workers)) > 1
