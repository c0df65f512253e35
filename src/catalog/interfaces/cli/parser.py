"""Parser classes, flags and argument types that the commands share."""

from __future__ import annotations

import argparse
import os
from pathlib import Path
from typing import Any, NoReturn

from catalog.config import PORT
from catalog.interfaces.cli.exit_status import USAGE, Failure
from quorumkit.addresses import is_srv_name, parse_address

__all__ = [
    "AGENT_VARIABLE",
    "CONFIG_VARIABLE",
    "DEFAULT_AGENT",
    "TOKEN_VARIABLE",
    "Formatter",
    "Parser",
    "add_asking",
    "add_command",
    "add_stale",
    "add_verbs",
    "address",
    "count",
    "index",
    "pair",
    "seconds",
]

DEFAULT_AGENT = f"127.0.0.1:{PORT}"
AGENT_VARIABLE = "CATALOG_AGENT"
CONFIG_VARIABLE = "CATALOG_CONFIG"
TOKEN_VARIABLE = "CATALOG_TOKEN"  # noqa: S105 - the name of a variable
TOKEN_FILE_VARIABLE = "CATALOG_TOKEN_FILE"  # noqa: S105


class Parser(argparse.ArgumentParser):
    """A parser whose errors are one line that points to the help."""

    def error(self, message: str) -> NoReturn:
        """Raise `Failure`; `main` prints it."""
        command = self.prog.removeprefix("catalog").strip()
        where = f"{command}: " if command else ""
        raise Failure(f"{where}{message}; see {self.prog} --help", USAGE)


class Formatter(argparse.RawDescriptionHelpFormatter):
    """A help formatter that keeps the line breaks in examples."""


def add_command(commands: Any, name: str, help: str, *, epilog: str | None = None) -> Parser:
    """Add a command or a subcommand."""
    parser: Parser = commands.add_parser(
        name,
        help=help,
        description=help[0].upper() + help[1:] + ".",
        epilog=epilog,
        formatter_class=Formatter,
        allow_abbrev=False,
    )
    return parser


def add_verbs(parser: argparse.ArgumentParser, *, required: bool = True) -> Any:
    """Return the group to which a command's subcommands are added."""
    return parser.add_subparsers(dest="verb", metavar="VERB", required=required, title="verbs")


def add_asking(
    parser: argparse.ArgumentParser, *, again: bool = False, anywhere: bool = False
) -> None:
    """Add the flags of a command that connects to an agent.

    Args:
        parser: the command's parser.
        again: the flags may also come before the subcommand.
        anywhere: any data centre can be asked.

    """

    def default(value: object) -> object:
        return argparse.SUPPRESS if again else value

    parser.add_argument(
        "--agent",
        type=address,
        default=default(None),
        metavar="HOST:PORT",
        help=f"the agent's address (default: ${AGENT_VARIABLE}, else that in its configuration "
        f"file, else {DEFAULT_AGENT})",
    )
    parser.add_argument(
        "--config",
        type=Path,
        default=default(None),
        metavar="FILE",
        help=f"take the address and the TLS files from this configuration file of an agent "
        f"(default: ${CONFIG_VARIABLE}, else the one in /etc/catalog)",
    )
    if anywhere:
        parser.add_argument(
            "--dc",
            default=default(""),
            metavar="NAME",
            help="the data centre to query (default: the agent's)",
        )
    for name, what in (("ca", "authority"), ("cert", "certificate"), ("key", "private key")):
        variable = f"CATALOG_TLS_{name.upper()}"
        parser.add_argument(
            f"--tls-{name}",
            type=Path,
            default=default(os.environ.get(variable) or None),
            metavar="FILE",
            help=f"the TLS {what}, as PEM (default: ${variable})",
        )
    parser.add_argument(
        "--token-file",
        type=Path,
        default=default(os.environ.get(TOKEN_FILE_VARIABLE) or None),
        metavar="FILE",
        help=f"read the access token from FILE (default: ${TOKEN_FILE_VARIABLE}, "
        f"or the token itself in ${TOKEN_VARIABLE})",
    )
    parser.add_argument(
        "--json", action="store_true", default=default(False), help="print JSON, for scripts"
    )


def add_stale(parser: argparse.ArgumentParser) -> None:
    """Add `--stale`, which lets any server answer a read."""
    parser.add_argument(
        "--stale",
        action="store_true",
        help="let any server answer at once, even without a leader; may be out of date",
    )


def address(text: str) -> str:
    """Return `HOST:PORT` as it is; refuse anything else, with argparse's kind of error."""
    try:
        parse_address(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(f"address must be host:port: {error}") from None
    return text


def seed(text: str) -> str:
    """Return `HOST:PORT` or the name of SRV records as it is; refuse anything else."""
    return text if is_srv_name(text) else address(text)


def _number(text: str, least: int, what: str) -> int:
    if not text.isdecimal() or int(text) < least:
        raise argparse.ArgumentTypeError(f"{text!r} is not {what}")
    return int(text)


def count(text: str) -> int:
    """Parse a positive number."""
    return _number(text, 1, "a number of 1 or more")


def index(text: str) -> int:
    """Parse an index."""
    return _number(text, 0, "a number of 0 or more")


def seconds(text: str) -> float:
    """Parse a duration."""
    try:
        value = float(text)
    except ValueError:
        value = -1.0
    if not 0 < value <= 3600:
        raise argparse.ArgumentTypeError(f"{text!r} is not a number of seconds from 0 to 3600")
    return value


def pair(text: str) -> tuple[str, str]:
    """Return the two sides of `KEY=VALUE`."""
    key, equals, value = text.partition("=")
    if not key or not equals:
        raise argparse.ArgumentTypeError(f"{text!r} is not KEY=VALUE")
    return key, value
