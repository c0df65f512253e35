"""A flag of 0.9 is refused; the error for a setting or variable also gives its new name."""

from __future__ import annotations

from pathlib import Path

import pytest

import quorum
from catalog._serve import main as catalog_command
from quorum import blocking
from quorum._cli.app import main as quorum_command
from quorum.batteries import Counter
from quorum.settings import load_settings

SERVE = "serve", "quorum.batteries:Counter"
TLS_VARIABLES = [("TLS_AUTHORITY", "TLS_CA"), ("TLS_CERTIFICATE", "TLS_CERT")]


@pytest.fixture(autouse=True)
def no_data_is_written(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    yield
    assert not (tmp_path / "data").exists()


@pytest.mark.parametrize(
    ("before", "after"), [("DIRECTORY", "DATA_DIR"), ("LISTEN", "BIND"), *TLS_VARIABLES]
)
async def test_a_server_refuses_a_variable_despite_its_arguments(before, after, monkeypatch):
    monkeypatch.setenv(f"QUORUM_{before}", "value")
    with pytest.raises(quorum.ConfigError, match=f"rename QUORUM_{before} to QUORUM_{after}$"):
        async with quorum.serve(Counter(), data_dir="data", bind="127.0.0.1:0"):
            pass


@pytest.mark.parametrize(("before", "after"), TLS_VARIABLES)
def test_a_client_does_not_fall_back_to_cleartext(before, after, monkeypatch, capsys):
    """The variable of a 0.9 server on the same machine does not concern the client."""
    monkeypatch.setenv("QUORUM_DIRECTORY", "data")
    monkeypatch.setenv("QUORUM_SERVERS", "127.0.0.1:1")
    monkeypatch.setenv(f"QUORUM_{before}", "file.pem")
    advice = f"rename QUORUM_{before} to QUORUM_{after}"
    with pytest.raises(quorum.ConfigError, match=advice), blocking.connect():
        pass
    assert quorum_command(["status"]) != 0
    assert advice in capsys.readouterr().err


@pytest.mark.parametrize(
    ("text", "advice"),
    [
        ("directory = 'data'\nlisten = 'a:1'", "directory to data_dir and listen to bind"),
        ("[tls]\ncertificate = 'a'\nauthority = 'b'", "certificate to cert and authority to ca"),
    ],
)
def test_a_server_refuses_its_old_file(text, advice, capsys):
    Path("old.toml").write_text(text)
    assert quorum_command([*SERVE, "--config=old.toml"]) == 1
    assert advice in capsys.readouterr().err


def test_a_registry_refuses_its_old_file(capsys):
    Path("old.toml").write_text("data_dir = 'data'\nhold = 3\ntls_ca = 'a'")
    assert catalog_command(["serve", "catalog:Registry", "--config=old.toml"]) == 1
    assert "rename hold to timeout and tls_ca to tls.ca" in capsys.readouterr().err


def test_load_settings_refuses_an_old_keyword_even_if_it_is_none():
    with pytest.raises(quorum.ConfigError, match="rename listen to bind"):
        load_settings(data_dir="data", cluster="shop", listen=None)


@pytest.mark.parametrize(
    ("command", "arguments", "named_flag"),
    [
        (quorum_command, [*SERVE, "--listen", "a:1"], "--listen"),
        (quorum_command, [*SERVE, "--listen", "a:1", "--", "true"], "--listen"),
        (catalog_command, ["serve", "catalog:Registry", "--listen=a:1"], "--listen"),
        (
            catalog_command,
            ["serve", "catalog:Registry", "--listen", "a:1", "--", "true"],
            "--listen",
        ),
        (quorum_command, [*SERVE, "--tls", "a", "b", "c"], "--tls-cert"),
        (quorum_command, ["status", "a:1", "--tls", "a", "b", "c"], "--tls-cert"),
    ],
)
def test_a_command_refuses_an_old_flag(command, arguments, named_flag, capsys):
    with pytest.raises(SystemExit, match="2"):
        command(arguments)
    assert named_flag in capsys.readouterr().err.partition("error:")[2]
