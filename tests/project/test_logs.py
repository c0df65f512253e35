"""Log records have names and fields for programs, and the docs list them all."""

from __future__ import annotations

import ast
import json
import logging
import re
import subprocess
import sys
from pathlib import Path

import pytest

from quorum.batteries import Counter
from quorum.testing import open_cluster

ROOT = Path(__file__).resolve().parents[2]
TEXT = (ROOT / "docs" / "reference" / "monitoring.md").read_text()


async def test_a_log_record_has_a_message_and_structured_fields(autojump_clock, caplog):
    """Both name the leader."""
    with caplog.at_level(logging.INFO, "quorum"):
        async with open_cluster(Counter) as cluster:
            leader = await cluster.leader()
    elected = next(record for record in caplog.records if getattr(record, "role", "") == "leader")
    assert ("announced", leader.name, leader.term) == (elected.event, elected.server, elected.term)
    assert (
        f"Raft: node {leader.name} is leader, term {leader.term} (elected)" == elected.getMessage()
    )


def field_names(call, source):
    """Return a call's keywords; for `**fields`, the keys of the last such dict before it."""
    names = {keyword.arg for keyword in call.keywords} - {"exc_info"}
    if names != {None}:
        return names
    before = "\n".join(source.splitlines()[: call.lineno])
    return set(re.findall(r'"(\w+)":', before.rpartition("fields = {")[2]))


def logged_events(folder):
    """Return the names of the fields of each event that a package logs."""
    package = folder.name
    first_of_several = {"quorum": "bootstrapped", "rumor": "joined"}.get(package)
    logged = {}
    for path in sorted(folder.rglob("*.py")):
        source = path.read_text()
        said = re.search(r"\blog(ger)?\.(debug|info|warning|error|exception)\(", source)
        assert said is None, f"{path}: use `log_event`"
        for node in ast.walk(ast.parse(source)):
            if isinstance(node, ast.Call) and getattr(node.func, "id", "") == "log_event":
                event = node.args[2 if package == "rumor" else 1]  # rumor passes its logger
                name = event.value if isinstance(event, ast.Constant) else first_of_several
                logged[name] = field_names(node, source)
    return logged


def documented_events(page, package):
    """Return the same from the rows of a page that name this logger."""
    rows = re.findall(rf"^\| `{package}` \| (.*?) \| (.*?) \|", page, re.MULTILINE)
    return {
        event: set(re.findall(r"`(\w+)`", fields))
        for events, fields in rows
        for event in re.findall(r"`(\w+)`", events)[:1]
    }


@pytest.mark.long
@pytest.mark.parametrize("package", ["quorum", "rumor", "catalog"])
def test_every_event_is_documented_with_its_fields(package):
    """The table lists exactly the fields that the logging calls pass."""
    assert logged_events(ROOT / "src" / package) == documented_events(TEXT, package)


@pytest.mark.long
def test_the_formatter_in_the_docs_writes_json_lines():
    """The formatter runs as printed, in a separate process."""
    snippet = re.findall(r"```python\n(import json, logging.*?)```", TEXT, re.DOTALL)[0]
    program = f"{snippet}\nlogging.getLogger('quorum').info('%(a)s!', {{'a': 1}}, extra={{'a': 1}})"
    done = subprocess.run(
        [sys.executable, "-W", "error", "-c", program], capture_output=True, text=True, check=True
    )
    line = json.loads(done.stderr)
    assert ("INFO", "1!", 1) == (line["level"], line["text"], line["a"])
