"""`catalog validate`, `keygen`, `version` and `completion`: commands that need no agent."""

from __future__ import annotations

import argparse
import base64
import secrets
from pathlib import Path

from catalog.errors import ConfigError
from catalog.interfaces.cli.arguments import build_parser, version_line
from catalog.interfaces.cli.exit_status import FAILED, Failure, sentence
from catalog.interfaces.cli.output import say

__all__ = ["run"]


def run(options: argparse.Namespace) -> None:
    """Run the command."""
    match options.command:
        case "validate":
            _validate(options.file)
        case "keygen":
            say(base64.b64encode(secrets.token_bytes(32)).decode())
        case "completion":
            _complete(options.shell)
        case _:
            say(version_line())


def _validate(path: Path) -> None:
    from catalog.interfaces.cli.config_file import load_settings  # noqa: PLC0415 - slow import

    try:
        settings = load_settings(path)
        config = settings.config
        files = [one for one in (config.tls_ca, config.tls_cert, config.tls_key) if one is not None]
        absent = [str(one) for one in files if not one.exists()]
        trust = None if absent else config.trust()
    except ConfigError as error:
        raise Failure(f"validate: {sentence(error)}", FAILED) from None
    kind = "a server" if config.server else "a client"
    say(f"{path} describes {kind}, {config.name}, with {len(settings.services)} services")
    if trust is not None:
        say(f"its certificate is valid until {trust.check_own():%Y-%m-%d %H:%M:%S} UTC")
    if absent:
        say(f"not checked, because it is not on this machine: {', '.join(absent)}")


def _complete(shell: str) -> None:
    try:
        import shtab  # noqa: PLC0415 - an extra
    except ModuleNotFoundError:
        raise Failure(
            "completion: it needs shtab, which is not installed: pip install 'quorumkit[cli]'"
        ) from None
    parser = build_parser()
    _complete_files(parser, shtab.FILE)
    say(shtab.complete(parser, shell))


def _complete_files(parser: argparse.ArgumentParser, how: object) -> None:
    """Mark all arguments that are paths for file name completion."""
    for action in parser._actions:  # noqa: SLF001 - argparse has no other way to see them
        if action.type is Path:
            action.complete = how  # type: ignore[attr-defined] # shtab looks for it there
        if isinstance(action, argparse._SubParsersAction):  # noqa: SLF001 - as above
            for each in action.choices.values():
                _complete_files(each, how)
