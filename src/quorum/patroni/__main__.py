"""Install the `quorum` store into Patroni, or run a witness: a Raft voter without PostgreSQL."""

from __future__ import annotations

import argparse
import logging
import signal
import sys
from collections.abc import Sequence
from importlib.util import find_spec
from pathlib import Path

import trio

from quorum import ConfigError, QuorumError, open_replica
from quorum.batteries import Leases
from quorum.patroni.settings import server_settings
from quorum.settings import Settings

MODULE = '''"""Written by `python -m quorum.patroni install`. Delete this file to uninstall."""

from quorum.patroni.dcs import Quorum
'''


def main(argv: Sequence[str] | None = None) -> int:
    """Run the command line, and return the exit status."""
    parser = argparse.ArgumentParser(prog="python -m quorum.patroni", description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    commands.add_parser("install", help="add the module patroni.dcs.quorum to Patroni")
    witness = commands.add_parser("witness", help="run a witness until SIGTERM or SIGINT")
    witness.add_argument("file", type=Path, help="YAML with `scope`, `name` and `quorum`")
    options = parser.parse_args(argv)
    try:
        path = _module_path()
        if options.command == "install":
            if not path.exists() or path.read_text() != MODULE:
                path.write_text(MODULE)
            sys.stdout.write(f"Installed {path}\n")
        else:
            logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s: %(message)s")
            trio.run(_witness, _load(options.file))
    except (QuorumError, OSError) as error:
        sys.stderr.write(f"error: {error}\n")
        return 1
    return 0


def _module_path() -> Path:
    """Return where the module belongs. Patroni looks for stores in its own directory only."""
    patroni = find_spec("patroni")
    if patroni is None or patroni.origin is None:
        raise ConfigError("Patroni is missing: install quorumkit with the extra `patroni`")
    return Path(patroni.origin).parent / "dcs" / "quorum.py"


def _load(path: Path) -> Settings:
    import yaml  # noqa: PLC0415 - it comes with Patroni, whose absence has a better message

    try:
        found = yaml.safe_load(path.read_text())
    except yaml.YAMLError as error:
        raise ConfigError(f"{path} is not valid YAML: {error}") from None
    match found:
        case {"scope": scope, "name": name, "quorum": dict(section)}:
            return server_settings(section | {"scope": scope, "name": name})
        case _:
            raise ConfigError(f"{path} must contain `scope`, `name` and the section `quorum`")


async def _witness(settings: Settings) -> None:
    with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
        async with open_replica(settings.name, Leases[str](), **settings.parts()):
            await anext(signals)


if __name__ == "__main__":
    sys.exit(main())
