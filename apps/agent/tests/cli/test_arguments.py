"""Tests of argument errors and output formats, without an agent."""

from __future__ import annotations

import json
import re
import subprocess
import sys
from pathlib import Path
from typing import TypeAlias

import pytest

from apps.agent.tests.cli.parsing import parse
from catalog_agent.cli import main
from catalog_agent.cli.lock import with_delimiter
from catalog_agent.cli.output import print_json, table
from catalog_agent.cli.serve import configure

Capture: TypeAlias = pytest.CaptureFixture[str]

COMMANDS = (
    *("agent", "members", "services", "nodes", "info", "lookup", "maint", "watch", "rtt", "kv"),
    *("session", "lock", "operator", "snapshot", "event", "keyring", "leave", "join", "metrics"),
    *("datacenters", "force-leave", "reload", "demo", "validate", "completion", "version"),
)


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("", "a command is missing"),
        ("frobnicate", 'Unknown command "frobnicate"'),
        ("help", " and others; see catalog --help"),
        ("agent --bnd 127.0.0.1:1", "Did you mean --bind?"),
        ("agent --boot 3", "--boot"),  # a later flag must not change what a script means
        ("agent --bind nowhere", "must be host:port"),
        ("agent --bind 127.0.0.1:99999", "must be host:port"),
        ("agent --bind ::1:8300", "in brackets"),
        ("agent --bind 0.0.0.0:8300", "--advertise"),
        ("agent --dev --bind-wan 0.0.0.0:8302", "--advertise-wan"),
        ("agent --retry-join-wan 127.0.0.1:8302", "need --bind-wan"),
        ("agent --bootstrap-expect 0 --server", "not a number of 1 or more"),
        ("agent --bootstrap-expect 3", "add --server"),
        ("agent --server", "--data-dir"),
        ("agent --server --data-dir=", "the path is empty"),
        ("agent --server --bootstrap-expect 99", "the maximum is 9"),
        ("agent --dev --server", "leave --server out"),
        ("agent --dev --join 127.0.0.1:1", "leave --join out"),
        ("agent --log-level loud", 'Invalid value "loud"'),
        ("members --agent 8300", "must be host:port"),
        ("lookup", "SERVICE requires"),
        ("watch web --changes none", "not a number of 1 or more"),
        ("kv", "a command is missing"),
        ("kv get", "KEY requires"),
        ("kv put key value --cas -1", "not a number of 0 or more"),
        ("kv put key --flgs", "no such flag"),
        ("kv put key value --cas x", "not a number of 0 or more"),
        ("kv delete key --recurse --cas 1", "use one of them"),
        ("kv put key value --cas 1 --acquire s", "not allowed with"),
        ("session", "a command is missing"),
        ("session create --ttl 0", "not a number of seconds"),
        ("services register", "give a name"),
        ("services register web --dc away", "Unknown option: --dc"),
        ("services --agent 127.0.0.1:1 register web", "see catalog services --help"),
        ("services register web --meta nothing", "not KEY=VALUE"),
        ("services register web --ttl 5 --http http://x", "not allowed with"),
        ("maint --enable --disable", "not allowed with"),
        ("maint --enable --service=", "it is empty"),
        ("watch", "which service?"),
        ("watch x --type nodes", "takes no name"),
        ("watch x --type weather", "Choose from"),
        ("lock", "KEY requires"),
        ("lock key", "name the program"),
        ("lock key --timeout 5 true", "before KEY"),
        ("completion cmd", "Choose from"),
        ("demo --seconds 0", "not a number of seconds"),
        ("demo --seconds soon", "not a number of seconds"),
        ("demo --servers 4", "Choose from: 3, 5"),
    ],
)
def test_an_invalid_command_line_is_refused_with_one_line_and_status_2(
    line: str, words: str, capsys: Capture
) -> None:
    """Standard output stays empty, the sentence says what is wrong, and nothing was done."""
    status = main(line.split())

    out, err = capsys.readouterr()
    assert (2, "") == (status, out)
    assert err.startswith("catalog: ")
    assert err.count("\n") == 1
    assert words in err


@pytest.mark.parametrize("command", COMMANDS)
def test_every_command_has_help_text(command: str, capsys: Capture) -> None:
    """`--help` ends with status 0 and says what the command does."""
    assert 0 == main([command, "--help"])

    out = capsys.readouterr().out
    assert out.startswith(f"Usage: catalog {command}")
    assert len(out.splitlines()) > 2


def test_help_lists_every_command_and_every_exit_status(capsys: Capture) -> None:
    """A person finds all of it from `catalog --help`."""
    assert 0 == main(["--help"])

    out = capsys.readouterr().out
    assert all(re.search(rf"^. {command} +[A-Z]", out, re.MULTILINE) for command in COMMANDS)
    assert all(f" {status} " in out for status in (0, 1, 2, 3, 4))
    assert "Examples:" in out


def test_subcommands_have_a_heading_of_their_own(capsys: Capture) -> None:
    """They do not inherit the heading of `--help` and `--version`."""
    assert 0 == main(["kv", "--help"])

    assert "─ Commands ─" in capsys.readouterr().out


@pytest.mark.long
def test_running_the_module_runs_the_cli() -> None:
    """`python -m catalog_agent` ends with the status that the command gives."""
    done = subprocess.run(
        [sys.executable, "-m", "catalog_agent", "kv"], capture_output=True, text=True, check=False
    )

    assert (2, "") == (done.returncode, done.stdout)
    assert done.stderr.startswith("catalog: kv: ")


def test_a_bad_address_in_the_environment_is_refused(
    monkeypatch: pytest.MonkeyPatch, capsys: Capture
) -> None:
    """Environment variables are validated like flags."""
    monkeypatch.setenv("CATALOG_AGENT", "nonsense")

    assert main(["info"]) == 2
    assert "'nonsense'" in capsys.readouterr().err


def test_the_flags_of_an_agent_become_its_settings(tmp_path: Path) -> None:
    """Every flag arrives where it belongs."""
    flags = f"agent --server --bootstrap-expect 3 --data-dir {tmp_path} --name n1 --cluster c"
    more = "--bind 127.0.0.1:1 --join 127.0.0.1:2 --join 127.0.0.1:3 --datacenter d --insecure"

    config = configure(parse([*flags.split(), *more.split()])["flags"]).config

    assert config.server
    assert config.insecure
    assert (config.name, config.cluster, config.datacenter) == ("n1", "c", "d")
    assert (config.bootstrap_expect, config.data_dir) == (3, tmp_path)
    assert (config.bind, config.join) == ("127.0.0.1:1", ("127.0.0.1:2", "127.0.0.1:3"))


@pytest.mark.parametrize("kind", ["--dev", "--server --bootstrap-expect 1"])
def test_a_server_takes_wan_flags(kind: str) -> None:
    """A development server takes them too, so that users can try two data centres."""
    places = "--bind-wan 0.0.0.0:4 --advertise-wan 127.0.0.1:4 --retry-join-wan 127.0.0.1:5"

    config = configure(
        parse(["agent", *kind.split(), "--datacenter", "d", *places.split()])["flags"]
    ).config

    assert (config.bind_wan, config.advertise_wan) == ("0.0.0.0:4", "127.0.0.1:4")
    assert (config.datacenter, config.retry_join_wan) == ("d", ("127.0.0.1:5",))


def test_a_dev_agent_is_one_server_in_memory() -> None:
    """It needs no other flag, no peers and no disk."""
    config = configure(parse(["agent", "--dev"])["flags"]).config

    assert (config.server, config.bootstrap_expect, config.data_dir) == (True, 1, None)


def test_a_table_is_aligned_and_its_numbers_are_right_justified() -> None:
    """Columns are as wide as their widest cell, and no line ends in spaces."""
    lines = table(("name", "count"), [("a", 7), ("longer", 1234)])

    assert lines == ["name    count", "a           7", "longer   1234"]


def test_a_table_without_rows_is_its_header() -> None:
    """An empty table is not an error."""
    assert table(("name", "address"), []) == ["name  address"]


def test_compact_json_is_one_line(capsys: Capture) -> None:
    """A stream has one object per line."""
    print_json({"a": [1, 2], "b": "\u00fc"}, compact=True)

    out = capsys.readouterr().out
    assert out.count("\n") == 1
    assert json.loads(out) == {"a": [1, 2], "b": "\u00fc"}


def test_a_missing_program_fails_before_locking(capsys: Capture) -> None:
    """The status is 127, as in a shell, and the lock is never requested."""
    assert 127 == main(["lock", "key", "no-such-program"])
    assert "there is no program" in capsys.readouterr().err


def test_a_configuration_file_is_checked_without_an_agent(tmp_path: Path, capsys: Capture) -> None:
    """The status is 0 with a summary, or 1 with the error."""
    path = tmp_path / "agent.toml"
    path.write_text('name = "c1"\n')
    assert 0 == main(["validate", str(path)])
    assert "a client, c1" in capsys.readouterr().out

    path.write_text('nam = "c1"\n')
    assert 1 == main(["validate", str(path)])
    assert "'nam'" in capsys.readouterr().err


@pytest.mark.long
def test_shells_complete_the_command(capsys: Capture) -> None:
    """The script is for the chosen shell, and knows the commands. Cyclopts writes it."""
    assert 0 == main(["completion", "zsh"])
    script = capsys.readouterr().out

    assert "#compdef catalog" in script
    assert "snapshot" in script


def test_services_lists_without_a_verb() -> None:
    """`services` is short for `services list`, with the same flags."""
    assert parse(["services", "--json"])["via"].json
    assert parse(["services", "list", "--json"])["via"].json
    assert not parse(["services", "list"])["via"].json


@pytest.mark.parametrize("flags", ["", "--ttl 5", "--ttl=5 --pass-stdin", "--json --slots 2"])
@pytest.mark.parametrize("key", ["key", "key --", "-- key"])
def test_the_flags_of_a_locked_program_are_its_own(flags: str, key: str) -> None:
    """Everything after the key goes to the program, even flags that `lock` has too."""
    program = ("prog", "--ttl", "1", "--help", "--", "-c")

    given = parse(with_delimiter(["lock", *flags.split(), *key.split(), *program]))

    assert ("key", program) == (given["key"], given["program"])


@pytest.mark.parametrize("text", ["none", "null", "true", "[1]", "{}", "-5", "@x", ""])
def test_string_arguments_are_passed_unchanged(text: str) -> None:
    """The parser gives no meaning to a value or a tag."""
    assert text == parse(["kv", "put", "key", text])["value"]
    assert text == parse(["lookup", "web", "--tag", text])["tag"]
    assert (text,) == parse(["services", "register", "web", "--tag", text])["tag"]
