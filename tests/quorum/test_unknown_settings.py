"""A setting or variable with a wrong name is an error, instead of being ignored."""

from __future__ import annotations

from pathlib import Path

import pytest

import quorum
from catalog._serve import main as catalog_command
from quorum import blocking
from quorum._cli.app import main as quorum_command
from quorum.batteries import Counter


@pytest.fixture(autouse=True)
def no_data_is_written(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    yield
    assert not (tmp_path / "data").exists()


@pytest.mark.parametrize(
    ("variable", "setting"), [("QUORUM_LISTEN", "listen"), ("QUORUM_TLS_AUTHORITY", "authority")]
)
async def test_a_server_refuses_a_variable_despite_its_arguments(variable, setting, monkeypatch):
    monkeypatch.setenv(variable, "value")
    with pytest.raises(quorum.ConfigError, match=f"no setting '{setting}'; there are"):
        async with quorum.serve(Counter(), data_dir="data", bind="127.0.0.1:0"):
            pass


def test_a_client_does_not_fall_back_to_cleartext(monkeypatch, capsys):
    """The variables of a server on the same machine do not concern the client."""
    monkeypatch.setenv("QUORUM_DIRECTORY", "data")
    monkeypatch.setenv("QUORUM_SERVERS", "127.0.0.1:1")
    monkeypatch.setenv("QUORUM_TLS_AUTHORITY", "file.pem")
    refusal = "tls has no setting 'authority'; there are"
    with pytest.raises(quorum.ConfigError, match=refusal), blocking.connect():
        pass
    assert quorum_command(["status"]) != 0
    assert refusal in capsys.readouterr().err


@pytest.mark.parametrize(
    ("text", "setting"), [("directory = 'data'", "directory"), ("tls.authority = 'a'", "authority")]
)
def test_a_server_refuses_its_file(text, setting, capsys):
    Path("server.toml").write_text(text)
    assert quorum_command(["serve", "quorum.batteries:Counter", "--config=server.toml"]) == 1
    assert f"no setting '{setting}'; there are" in capsys.readouterr().err


def test_a_registry_refuses_its_file(capsys):
    Path("server.toml").write_text("data_dir = 'data'\ntls_ca = 'a'")
    assert catalog_command(["serve", "catalog:Registry", "--config=server.toml"]) == 1
    assert "no setting 'tls_ca'; there are" in capsys.readouterr().err
