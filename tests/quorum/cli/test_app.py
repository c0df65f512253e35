"""The options of the command `quorum` itself."""

from importlib.metadata import version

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
