"""The options of the command `quorum` itself."""

from importlib.metadata import version

from quorum.cli.app import main


def test_the_version_is_shown(capsys):
    """It is that of the installed distribution."""
    assert main(["--version"]) == 0
    assert capsys.readouterr().out == f"quorum (quorumkit) {version('quorumkit')}\n"
