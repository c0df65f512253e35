"""The options of the command `quorum` itself."""

from importlib.metadata import version

import pytest

from quorum._cli.app import main


def test_the_version_is_shown(capsys):
    """It is that of the installed distribution."""
    assert main(["--version"]) == 0
    assert capsys.readouterr().out == f"quorum (quorumkit) {version('quorumkit')}\n"


def test_a_missing_command_is_wrong_usage(capsys):
    """A script whose variable is unset must not take the help for success."""
    assert main([]) == 2
    assert "COMMAND" in capsys.readouterr().out


def test_an_empty_data_directory_is_refused(capsys):
    """The server would start without its data, in the working directory."""
    line = ["serve", "quorum.batteries:Lock", "--data-dir", "", "--bind", "192.0.2.1:7000"]

    assert main(line) == 1
    assert "data_dir is empty" in capsys.readouterr().err


@pytest.mark.parametrize(
    "line",
    [
        "status --timeout=0.01",
        "show --timeout=0.01 orders",
        "jobs --timeout=0.01",
        "backup save --timeout=0.01 file",
        "members --timeout=0.01 list",
        "members --timeout=0.01 add n4 10.0.0.4:7000",
        "members --timeout=0.01 remove n3",
        "members --timeout=0.01 remove 10.0.0.3:7000",
        "members --timeout=0.01 transfer 10.0.0.3:7000",
    ],
)
def test_each_command_obeys_the_variable_or_asks_for_it(line, monkeypatch, capsys):
    """A member's name may look like an address."""
    monkeypatch.delenv("QUORUM_SERVERS", raising=False)
    with pytest.raises(SystemExit, match="2"):
        main(line.split())
    assert "export QUORUM_SERVERS" in capsys.readouterr().err

    monkeypatch.setenv("QUORUM_SERVERS", "127.0.0.1:1")
    assert main(line.split()) != 0
