"""Arguments shared by several commands: the servers, their secret and a data directory."""

from __future__ import annotations

from argparse import ArgumentParser, Namespace
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from os.path import isdir
from pathlib import Path

import quorum
from quorum._calls.protocol import TIMEOUT
from quorum._variables import TLS_VARIABLES, tls_from_environment
from quorum.errors import ConfigError
from quorum.net._tls import BaseTls, choose_tls
from quorumkit._progress import note_progress, show_progress
from quorumkit._text_files import read_text_file


def add_servers(parser: ArgumentParser) -> None:
    """Declare the arguments that say how to reach a running cluster."""
    text = "comma-separated server addresses, as [name=]host:port; default: QUORUM_SERVERS"
    parser.add_argument("servers", help=text)
    add_secret_file(parser)
    add_tls(parser)


def add_client(parser: ArgumentParser) -> None:
    """Declare the arguments of `open_client`."""
    add_servers(parser)
    add_token_file(parser)
    parser.add_argument("--timeout", type=float, default=TIMEOUT, help="timeout in seconds")


@asynccontextmanager
async def open_client(options: Namespace) -> AsyncIterator[quorum.Client]:
    """Connect to the servers as the options say, and report a long wait on standard error."""
    token = _read_token(options.token_file) if options.token_file else ""
    tls = tls_of(options)
    with show_progress():
        note_progress(f"waiting for an answer from {options.servers}")
        async with quorum.connect(options.servers, tls=tls, timeout=options.timeout) as client:
            yield client.with_token(token)


def add_token_file(parser: ArgumentParser, default: str | None = None) -> None:
    """Declare `--token-file`."""
    text = "a file containing your token, if the class or registry uses access control"
    parser.add_argument("--token-file", metavar="FILE", default=default, help=text)


def _read_token(file: str) -> str:
    try:
        return read_text_file(file).strip()
    except OSError as error:
        raise ConfigError(f"the token cannot be read, {error}: correct --token-file") from None


def add_secret_file(parser: ArgumentParser, default: str | None = None) -> None:
    """Declare `--secret-file`. There is no `--secret`, because other users can see arguments."""
    text = "the file from `quorum secret`; default: QUORUM_SECRET_FILE or QUORUM_SECRET"
    parser.add_argument("--secret-file", metavar="FILE", default=default, help=text)


def add_tls(parser: ArgumentParser) -> None:
    """Declare `--tls-ca`, `--tls-cert` and `--tls-key`."""
    for name, variable in TLS_VARIABLES.items():
        parser.add_argument(f"--tls-{name}", metavar="FILE", help=f"as PEM; default: {variable}")


def tls_files(options: Namespace) -> dict[str, str]:
    """Return the fields of `Tls` that the options set."""
    files = {name: getattr(options, f"tls_{name}") for name in TLS_VARIABLES}
    return {name: file for name, file in files.items() if file is not None}


def tls_of(options: Namespace) -> BaseTls | None:
    """Return TLS as the options say, or else the variables that a server reads too."""
    files = tls_files(options)
    tls = tls_from_environment(**files) if files or options.secret_file is None else None
    return choose_tls(tls, None, options.secret_file)


def journal_directory(data_directory: str) -> Path:
    """Return a server's journal directory; `catalog` servers use the subdirectory `raft`."""
    folder = Path(data_directory, "raft")
    # Unlike `Path.is_dir`, this leaves it to the command to report a lack of permissions.
    return folder if isdir(folder) else folder.parent  # noqa: PTH112
