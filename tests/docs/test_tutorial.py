"""The programs of docs/tutorials/embedding.md run as they are written, in three processes."""

import os
import subprocess
import sys
from contextlib import ExitStack

import pytest

from quorumkit import free_ports
from tests.docs.test_registries import DOCS, blocks

PAGE = (DOCS / "tutorials" / "embedding.md").read_text()


def owners(directory, export, lines):
    """Run these lines of the page together, return what each says, and kill the processes."""
    with ExitStack() as stack:
        offices = []
        for line in lines:
            *variables, _python, program = line.split()
            env = os.environ | dict(
                assignment.split("=", 1) for assignment in [export.split()[1], *variables]
            )
            words = [sys.executable, "-W", "error", program]
            office = subprocess.Popen(words, cwd=directory, env=env, stdout=subprocess.PIPE)
            stack.enter_context(office)
            stack.callback(office.kill)
            offices.append(office.stdout)
        return {output.readline().split()[-1] for output in offices if output}


@pytest.mark.long
def test_a_seat_has_one_owner_even_after_a_kill(tmp_path):
    """Two servers are enough once the cluster has been bootstrapped."""
    for name in ("hall.py", "office.py"):
        (tmp_path / name).write_text(blocks(PAGE, "file")[name])
    export, *lines = blocks(PAGE, "commands")["offices"].splitlines()
    for number, port in enumerate(free_ports(3), 1):
        export = export.replace(f":700{number}", f":{port}")

    (owner,) = owners(tmp_path, export, lines)

    others = [line for line in lines if f"={owner.decode()} " not in line]
    assert 2 == len(others)
    assert {owner} == owners(tmp_path, export, others)


@pytest.mark.long
def test_one_server_remembers_the_sale(tmp_path):
    """The first run prints what the page shows, and the second one cannot buy the seat again."""
    for name in ("hall.py", "first.py"):
        (tmp_path / name).write_text(blocks(PAGE, "file")[name])
    line = [sys.executable, "-W", "error", "first.py"]

    first, second = (subprocess.check_output(line, cwd=tmp_path, text=True) for _ in range(2))

    assert f"```text\n{first}```" in PAGE
    assert "sold: False\nowner: eva\n" == second
