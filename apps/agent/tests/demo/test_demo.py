"""The demo as a person runs it: real processes, real kills, and nothing left behind."""

from __future__ import annotations

import contextlib
import json
import os
import re
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any

import pytest

from catalog.blocking import connect
from catalog.operator import Operator

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(sys.platform != "linux", reason="looks into /proc"),
]

LIMIT_SECONDS = 420
"""The timeout of one run, which is generous enough for a busy machine."""
LIKE_MACOS = """
import errno, sys
def refuse_other_addresses(event, arguments):
    if event == "socket.bind" and arguments[1][0] != "127.0.0.1":
        raise OSError(errno.EADDRNOTAVAIL, "only 127.0.0.1 is configured")
sys.addaudithook(refuse_other_addresses)
"""


@pytest.fixture
def environment(tmp_path: Path, tmp_path_factory: pytest.TempPathFactory) -> Mapping[str, str]:
    """An environment with one loopback address, and a private directory for leftover files."""
    modules = tmp_path_factory.mktemp("modules")
    (modules / "sitecustomize.py").write_text(LIKE_MACOS)
    private = {"TMPDIR": str(tmp_path), "PYTHONPATH": str(modules)}
    return os.environ | private | {"PYTHONWARNINGS": "error"}


@pytest.fixture
def started() -> Iterator[list[subprocess.Popen[str]]]:
    """Demos that a test started; none outlives it."""
    started: list[subprocess.Popen[str]] = []
    yield started
    for process in started:
        process.kill()
        process.communicate()


def demo(*flags: str) -> list[str]:
    """Return the command line."""
    return [sys.executable, "-m", "catalog_agent", "demo", *flags]


def children_of(directory: Path) -> dict[int, str]:
    """Return the processes of the demo with this temporary directory: command lines by ID."""
    found = {}
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        with contextlib.suppress(OSError):
            line = path.read_text().replace("\0", " ")
            variables = path.with_name("environ").read_bytes().split(b"\0")
            if "exit_with_parent" in line and b"TMPDIR=" + bytes(directory) in variables:
                found[int(path.parent.name)] = line
    return found


@pytest.fixture
def summary_of(
    environment: Mapping[str, str],
    tmp_path: Path,
    started: list[subprocess.Popen[str]],
) -> Callable[..., dict[str, Any]]:
    """Run a short demo, check that it succeeds and cleans up, and return its summary."""

    def summary_of(*flags: str) -> dict[str, Any]:
        process = subprocess.Popen(
            demo("--seconds", "2", "--json", *flags),
            env=environment,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )
        started.append(process)
        out, err = process.communicate(timeout=LIMIT_SECONDS)
        summary: dict[str, Any] = json.loads(out)

        assert (0, "", []) == (process.returncode, err, summary["failed"]), summary
        assert summary["ok"] is True
        assert summary["lost_writes"] == 0
        assert summary["acknowledged_writes"] > 0
        assert summary["consumer_calls"] > 0
        assert summary["failed_calls"] == 0
        assert list(tmp_path.iterdir()) == []
        assert children_of(tmp_path) == {}
        return summary

    return summary_of


@pytest.mark.long
def test_a_cluster_recovers_from_every_kill(summary_of: Callable[..., dict[str, Any]]) -> None:
    """A new leader is elected, dead providers get no calls, and the old leader catches up."""
    summary = summary_of()

    assert (1, 3) == (summary["datacenters"], summary["servers"])
    assert {"s1", "s2", "s3"} >= {summary["leader_before"], summary["leader_after"]}
    assert summary["leader_before"] != summary["leader_after"]
    for key in ("failover_s", "provider_removed_s", "node_removed_s", "catch_up_s"):
        assert summary[key] > 0, key


@pytest.mark.long
def test_two_data_centres_fail_over_to_each_other(
    summary_of: Callable[..., dict[str, Any]],
) -> None:
    """During a partition each continues on its own."""
    summary = summary_of("--datacenters", "2")

    assert (2, 3) == (summary["datacenters"], summary["servers"])
    assert summary["wan_cut_local_writes_ok"] is True
    for key in ("wan_failover_s", "wan_return_s", "wan_heal_s"):
        assert summary[key] > 0, key


@pytest.mark.long
@pytest.mark.parametrize(
    ("number", "datacenters"), [(signal.SIGINT, 1), (signal.SIGTERM, 1), (signal.SIGINT, 2)]
)
def test_an_interrupted_demo_leaves_nothing(
    number: signal.Signals,
    datacenters: int,
    environment: Mapping[str, str],
    tmp_path: Path,
    started: list[subprocess.Popen[str]],
) -> None:
    """A signal stops all processes, removes all files, and shows in the exit status."""
    process = subprocess.Popen(
        demo("--seconds", "60", "--datacenters", str(datacenters)),
        env=environment,
        stdout=subprocess.PIPE,
        text=True,
    )
    started.append(process)
    assert process.stdout is not None
    for line in process.stdout:
        if " leads" in line:
            break
    assert len(children_of(tmp_path)) >= 4
    process.send_signal(number)
    rest, _ = process.communicate(timeout=LIMIT_SECONDS)

    assert process.returncode == 128 + number
    assert f"interrupted by {number.name}" in rest
    assert list(tmp_path.iterdir()) == []
    assert children_of(tmp_path) == {}


@pytest.mark.long
def test_a_server_that_dies_early_ends_the_demo_and_leaves_nothing(
    environment: Mapping[str, str],
    tmp_path: Path,
    started: list[subprocess.Popen[str]],
) -> None:
    """After an external kill the demo reports it, fails, and cleans up."""
    process = subprocess.Popen(
        demo("--seconds", "60"), env=environment, stdout=subprocess.PIPE, text=True
    )
    started.append(process)
    assert process.stdout is not None
    for line in process.stdout:
        if "leads, in term" in line:
            break
    [victim] = [pid for pid, line in children_of(tmp_path).items() if "--name s2 " in line]
    os.kill(victim, signal.SIGKILL)
    rest, _ = process.communicate(timeout=LIMIT_SECONDS)

    assert process.returncode == 1
    assert "FAILED: s2 ended by itself" in rest
    assert list(tmp_path.iterdir()) == []
    assert children_of(tmp_path) == {}


@pytest.mark.long
def test_a_directory_that_is_in_use_is_not_touched(tmp_path: Path) -> None:
    """`--keep` wants a directory of its own; the refusal is one line."""
    (tmp_path / "precious").write_text("x")

    done = subprocess.run(
        demo("--keep", str(tmp_path)), capture_output=True, text=True, check=False
    )

    assert (1, "") == (done.returncode, done.stdout)
    assert done.stderr.startswith("catalog: demo: the directory")
    assert done.stderr.count("\n") == 1
    assert [path.name for path in tmp_path.iterdir()] == ["precious"]


@pytest.mark.long
def test_both_sides_of_a_partition_work_and_then_agree(environment: Mapping[str, str]) -> None:
    """`--partition` needs no server."""
    line = demo("--partition", "--json")
    done = subprocess.run(
        line, env=environment, capture_output=True, timeout=LIMIT_SECONDS, check=False
    )
    summary = json.loads(done.stdout)

    assert (0, b"", True) == (done.returncode, done.stderr, summary["found_on_both_sides"])
    assert summary["agreed_after_s"] is not None


@pytest.mark.long
def test_the_demo_kills_the_current_leader(environment, started) -> None:
    """The leadership moves while the demo runs, and all checks still pass."""
    process = subprocess.Popen(
        demo("--seconds", "5"), env=environment, stdout=subprocess.PIPE, text=True
    )
    started.append(process)
    assert process.stdout is not None
    text = ""
    for line in process.stdout:
        text += line
        if "writers begin" in line:
            break
    (address,) = re.findall(r"servers started: ([\d.:]+)", text)
    wanted = "s2" if "s1 leads" in text else "s1"
    with connect(address) as registry:
        registry.call(Operator.transfer_leadership, wanted)

    rest = process.communicate(timeout=LIMIT_SECONDS)[0]

    assert f"SIGKILL to the leader, {wanted}" in rest
    assert "words-5 stayed listed throughout, without an agent" in rest
    assert 0 == process.returncode, rest
