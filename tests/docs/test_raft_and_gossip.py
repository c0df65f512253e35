"""The tutorial `raft-and-gossip.md` shows the example's code, and its programs run as written."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from examples.scheduler.registry import Scheduler
from quorum.blocking import connect
from quorumkit import free_ports

ROOT = Path(__file__).resolve().parents[2]
EXAMPLE = ROOT / "examples" / "scheduler"
PAGE = (ROOT / "docs" / "tutorials" / "raft-and-gossip.md").read_text("utf-8")


def file(name: str) -> str:
    """Return the blocks that make up a file."""
    return "\n".join(re.findall(rf"(?s)<!-- file: {name} -->\n```\w+\n(.*?)```", PAGE))


def python(*arguments, cwd: Path) -> str:
    line = [sys.executable, *arguments]
    done = subprocess.run(line, cwd=cwd, capture_output=True, text=True, timeout=120, check=False)
    return done.stdout + done.stderr


@pytest.fixture
def project(tmp_path):
    for name in ("registry.py", "consumer.py", "test_outage.py"):
        (tmp_path / name).write_text(file(name))
    return tmp_path


def test_the_tutorial_shows_the_whole_example():
    _docstring, code = (EXAMPLE / "registry.py").read_text().split('"""\n\n', 1)

    assert code.replace("\n\n\n", "\n\n") == file("registry.py")


def test_the_program_explains_its_arguments(project):
    assert python("registry.py", cwd=project).startswith("usage: ")


@pytest.mark.long
def test_the_demo_moves_a_job_and_survives_the_leader(tmp_path):
    output = python("-W", "error", EXAMPLE / "demo.py", cwd=tmp_path)
    *_, last_row, last_line = output.splitlines()

    assert last_line.startswith("The new leader is s"), output
    worker, leader = re.findall(r"Killing the \w+ (\w+)", output)
    assert {"w1", "w2", "w3", "w4"} - {worker} == set(re.findall(r"w\d", last_row))
    assert leader not in last_line


@pytest.mark.long
def test_the_consumer_sees_its_job_assigned(project):
    script = file("start.sh") + "timeout --foreground 60 python consumer.py; echo ended"
    ports = dict(zip(set(re.findall(r":7\d+", script)), free_ports(6), strict=True))
    line = ["bash", "-c", re.sub(r":7\d+", lambda port: f":{ports[port[0]]}", script)]
    env = os.environ | {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
    with subprocess.Popen(
        line, cwd=project, env=env, stdout=subprocess.PIPE, text=True, start_new_session=True
    ) as shell:
        try:
            lines = iter(shell.stdout.readline, "ended\n")
            assert any("{'encode': Worker(name='w" in entry for entry in lines)
        finally:
            os.killpg(shell.pid, signal.SIGKILL)


@pytest.mark.long
@pytest.mark.parametrize(("grace", "result"), [("30.0", "1 passed"), ("0", "{'encode': None}")])
def test_the_outage_test_needs_the_grace_period(project, grace, result):
    (project / "registry.py").write_text(file("registry.py").replace("= 30.0", f"= {grace}"))

    assert result in python("-m", "pytest", "test_outage.py", cwd=project)


@pytest.mark.long
def test_a_server_accepts_an_edited_command_after_sigterm(project):
    raft, gossip = (f"127.0.0.1:{port}" for port in free_ports(2))
    secret = python("-m", "quorum", "secret", cwd=project).strip()
    env = os.environ | {
        "QUORUM_SECRET": secret,
        "QUORUM_MEMBERS": f"s1={raft}",
        "GOSSIP_SEEDS": gossip,
    }
    line = [sys.executable, "registry.py", "server", "s1", gossip]
    for key in ("job", "job.upper()"):
        code = file("registry.py").replace("setdefault(job", f"setdefault({key}")
        (project / "registry.py").write_text(code)
        with subprocess.Popen(line, cwd=project, env=env) as server:
            try:
                with connect(raft, Scheduler, secret=secret, timeout=60) as client:
                    client.do(Scheduler.submit, "encode")
                    jobs = client.read(Scheduler.assignments)
                server.terminate()
                assert 0 == server.wait(60)
            finally:
                server.kill()

    assert ["encode", "ENCODE"] == list(jobs)
