"""Tests of certificate creation, finding the local agent, logs and startup imports."""

from __future__ import annotations

import json
import logging
import subprocess
import sys
from pathlib import Path

import pytest

import quorum
from apps.agent.tests.cli.parsing import parse
from catalog import AgentConfig, ConfigError
from catalog.operator import HealthReport, ServerHealth
from catalog_agent.cli import connection, main
from catalog_agent.cli.config_file import parse_settings
from catalog_agent.cli.health import problem_of
from catalog_agent.cli.logs import JsonLines
from catalog_agent.exit_status import Failure


def test_certificates_are_created_and_renewed(tmp_path, monkeypatch):
    """Keys are private and survive a renewal; the CA is never overwritten."""
    monkeypatch.chdir(tmp_path)
    create = lambda line: main(["tls", "create", *line.split()])
    assert [1, 0, 1, 0] == [
        create(arguments) for arguments in ("client c1", "ca", "ca", "client c1 --days 1")
    ]
    config = AgentConfig("c1", tls=quorum.Tls(ca="ca.pem", cert="c1.pem", key="c1.key"))
    key, expires = Path("c1.key").read_bytes(), config.check_certificate()

    assert 0 == create("client c1")
    assert expires is not None
    assert (config.check_certificate() or expires) > expires
    assert key == Path("c1.key").read_bytes()
    assert {0o600} == {path.stat().st_mode & 0o777 for path in tmp_path.glob("*.key")}
    for line in ("user ca", "user server.dc1.catalog", "user a --host server.dc1.catalog", "user"):
        assert 2 == create(line)
    for flag in ("--host a:8501", "--host a,b", "--datacenter eu.west"):
        assert 2 == create(f"client c1 {flag}")
    assert 0 == create("client c1 --host fd00::1")
    create("client c1 --datacenter dc2")
    with pytest.raises(ConfigError, match=r"lacks the names client\.dc1\.catalog"):
        config.load_tls()


def test_validate_checks_the_certificate_if_it_is_there(tmp_path, monkeypatch, capsys):
    """A file is often written on another machine than the agent's."""
    monkeypatch.chdir(tmp_path)
    Path("c1.toml").write_text('name = "c1"\n[tls]\nca = "ca.pem"\ncert = "c1.pem"\nkey = "c1.key"')
    for created, report in (("ca", "this machine: c1.pem, c1.key"), ("client c1", "valid until")):
        assert 0 == main(["tls", "create", *created.split()])
        capsys.readouterr()
        assert 0 == main(["validate", "c1.toml"])
        assert report in capsys.readouterr().out


def test_a_command_refuses_a_stray_tls_setting(tmp_path, capsys):
    """It must not fall back to cleartext."""
    (file := tmp_path / "c1.toml").write_text('name = "c1"\ntls_ca = "ca.pem"')
    assert 2 == main(["members", "--config", str(file)])
    assert "belong together" in capsys.readouterr().err


def test_the_command_finds_the_local_agent(tmp_path, monkeypatch):
    """Flags come before the environment, and that before the installed file."""
    monkeypatch.setattr(connection, "DIRECTORY", tmp_path)

    def found(*flags: str) -> tuple[str, Path | None]:
        options = parse(["members", *flags])["via"].located()
        return options.agent, options.tls_ca

    assert ("127.0.0.1:8300", None) == found()
    (tmp_path / "s1.toml").write_text('name = "s1"\nbind = "0.0.0.0:1"\n[tls]\nca = "/ca"')
    (tmp_path / "web.toml").write_text('[[service]]\nname = "web"')
    assert ("127.0.0.1:1", Path("/ca")) == found()
    assert ("127.0.0.1:1", Path("/mine")) == found("--tls-ca", "/mine")
    (tmp_path / "s2.toml").write_text('name = "s2"\nbind = "b:2"')
    with pytest.raises(Failure, match=r"several agents \(s1.toml, s2.toml\)"):
        found()
    monkeypatch.setenv("CATALOG_AGENT", "c:3")
    assert ("c:3", None) == found()
    assert ("b:2", None) == found("--config", str(tmp_path / "s2.toml"))
    monkeypatch.setenv("CATALOG_CONFIG", str(tmp_path / "s1.toml"))
    assert ("d:4", Path("/ca")) == found("--agent", "d:4")


@pytest.mark.parametrize(
    "line",
    ["leave", "reload", "join a:1", "maint --enable", "services drain a", "acl agent-token dns a"],
)
def test_a_command_that_changes_an_agent_takes_one_address(line, monkeypatch, capsys):
    """Otherwise each repetition of `leave` would take the next agent out of the cluster."""
    monkeypatch.setenv("CATALOG_AGENT", "127.0.0.1:1,127.0.0.1:2")
    assert 2 == main(line.split())
    assert "choose one with --agent" in capsys.readouterr().err


@pytest.mark.long
def test_a_query_does_not_import_the_servers(unused_address):
    """They would double the time of each command."""
    line = [sys.executable, "-X", "importtime", "-m", "catalog_agent", "operator", "peers"]
    done = subprocess.run(
        [*line, "--agent", unused_address], capture_output=True, text=True, check=False
    )
    modules = {row.rpartition("|")[2].strip() for row in done.stderr.splitlines()}
    heavy = {"quorum._core.raft", "rumor._core.swim", "catalog._agent.running"}
    assert {"trio"} == modules & {"trio", *heavy}


def test_a_json_log_line_has_the_fields_of_its_event():
    """A message with several lines stays one line."""
    fields = {"msg": "a\n%s", "args": ("b",), "levelname": "INFO", "created": 0, "peer": "s2"}
    line = JsonLines().format(logging.makeLogRecord({"name": "quorum", **fields}))
    assert "\n" not in line
    assert json.loads(line) == {
        "time": "1970-01-01T00:00:00.000+00:00",
        "level": "info",
        "logger": "quorum",
        "message": "a\nb",
        "peer": "s2",
    }


@pytest.mark.parametrize(
    ("text", "advice"),
    [
        ('retry_join = ["10.0.0.1:8300"]', "addresses belong in join"),
        ('bind_addr = "10.0.0.1"', "did you mean 'bind'"),
        ("hold = 3", "no setting 'hold'"),
        ("tls_key = 'a'", "no setting 'tls_key'"),
        ("tls.cert = 'a'", "lacks the setting 'ca'"),
        ("tls.clients = ['a']", "no setting 'clients'"),
        ("log_jsn = true", "did you mean 'log_json'"),
        ("http = 8500", "http must be a string"),
        ('[dns_settings]\nrecursor_timeout = "2s"', "without quotes or a unit"),
        ('[acl]\nlog_level = "debug"', "move it above"),
        ("[[service]]\nport = 80", "lacks the setting 'name'"),
    ],
)
def test_typical_mistakes_in_the_file_get_advice(text, advice):
    """None of them ends in one of Python's own messages."""
    with pytest.raises(ConfigError, match=advice):
        parse_settings(f'name = "a"\n{text}')


def test_a_fourth_server_must_vote_before_the_first_may_leave():
    """Three healthy voters tolerate one failure, but the replacement is not ready yet."""
    servers = tuple(
        ServerHealth(f"s{n}", "", "alive", n == 1, n < 4, n == 4, True, 1.0, 0.0, 1, 1)
        for n in (1, 2, 3, 4)
    )
    assert "not voting yet: s4" == problem_of(HealthReport(True, 1, 1, servers), None)
    assert "" == problem_of(HealthReport(True, 1, 1, servers), 1)
    assert "" == problem_of(HealthReport(True, 1, 1, servers[:3]), None)
    assert "too few" in problem_of(HealthReport(True, 0, 1, servers[:2]), None)
