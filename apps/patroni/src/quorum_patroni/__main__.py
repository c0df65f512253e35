"""Install the `quorum` store into Patroni, validate a configuration, or run a witness."""

from __future__ import annotations

import argparse
import logging
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import patroni
import trio
import yaml

from quorum import ConfigError, QuorumError
from quorum.batteries import Leases
from quorum.lowlevel import open_replica
from quorum.settings import Settings
from quorum_patroni.settings import server_settings
from quorumkit import RELOAD_SIGNALS, STOP_SIGNALS, background_tasks

MODULE = '''"""Written by `python -m quorum_patroni install`. Delete this file to uninstall."""

from quorum_patroni.dcs import Quorum
'''


def main(argv: Sequence[str] | None = None) -> int:
    """Run the command line, and return the exit status."""
    parser = argparse.ArgumentParser(prog="python -m quorum_patroni", description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    commands.add_parser("install", help="add the module patroni.dcs.quorum to Patroni")
    witness = commands.add_parser("witness", help="run a witness until SIGTERM or SIGINT")
    witness.add_argument("file", type=Path, help="YAML with `scope`, `name` and `quorum`")
    validate = commands.add_parser("validate", help="use instead of `patroni --validate-config -i`")
    validate.add_argument("file", type=Path, help="a Patroni or witness configuration file")
    options = parser.parse_args(argv)
    try:
        path = _module_path()
        if options.command == "install":
            if not _is_installed():
                path.write_text(MODULE)
            sys.stdout.write(f"Installed {path}\n")
        elif options.command == "validate":
            _validate(options.file)
        else:
            logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s: %(message)s")
            trio.run(_run_witness, _load(options.file))
    except (QuorumError, OSError) as error:
        sys.stderr.write(f"error: {error}\n")
        return 1
    return 0


def _module_path() -> Path:
    """Return where the module belongs. Patroni looks for stores in its own directory only."""
    return Path(patroni.__file__).parent / "dcs" / "quorum.py"


def _is_installed() -> bool:
    return _module_path().exists() and _module_path().read_text() == MODULE


def _load(path: Path) -> Settings:
    try:
        found = yaml.safe_load(path.read_bytes())
    except yaml.YAMLError as error:
        raise ConfigError(f"{path} is not valid YAML: {error}") from None
    return _settings(found, path)


def _settings(found: object, path: Path) -> Settings:
    match found:
        case {"scope": scope, "name": name, "quorum": dict(section)}:
            return server_settings(section | {"scope": scope, "name": name})
        case _:
            raise ConfigError(f"{path} must contain `scope`, `name` and the section `quorum`")


def _validate(path: Path) -> None:
    """Check our section, and the others with Patroni's schema, which lists only its own stores."""
    try:
        from patroni import config, exceptions, validator  # noqa: PLC0415 - these need a driver
    except ImportError as error:
        raise ConfigError(
            f"Patroni needs a PostgreSQL driver ({error}): install psycopg2-binary or "
            f"psycopg[binary]"
        ) from None

    def problems(found: dict[str, Any]) -> list[str]:
        if "postgresql" not in found:  # a witness, which reads only one file and no variables
            _load(path)
            return []
        settings = _settings(found, path)
        return list(validator.schema(found)) or list(_problems_of_node(settings, found))

    rules = validator.schema.validator.items()  # the rules refer to this global object
    validator.schema.validator = {k: v for k, v in rules if not isinstance(v, validator.Case)}
    validator.populate_validate_params(ignore_listen_port=True)
    try:
        config.Config(str(path), validator=problems)
    except exceptions.ConfigParseError as error:
        raise ConfigError(f"{path}: {error.value}") from None
    except (yaml.YAMLError, UnicodeDecodeError) as error:
        raise ConfigError(f"{path} is not valid YAML: {error}") from None


def _problems_of_node(settings: Settings, found: dict[str, Any]) -> Iterator[str]:
    """Yield what is wrong with a database machine whose sections are valid, each on its own."""
    raft = Path(settings.data_dir)
    data = Path(found["postgresql"]["data_dir"]).resolve()
    if any(folder.resolve().is_relative_to(data) for folder in (raft, *raft.parents)):
        yield (
            f"quorum.data_dir {raft} is inside postgresql.data_dir, which Patroni may delete or "
            "overwrite: choose a directory outside it"
        )
    if not _is_installed():
        yield (
            f"{_module_path()} is missing or from another release, so Patroni would not find the "
            "store: run `python -m quorum_patroni install`"
        )


async def _run_witness(settings: Settings) -> None:
    """Run until a signal to stop. SIGHUP, which reloads Patroni on the other machines, is none."""
    with trio.open_signal_receiver(*STOP_SIGNALS, *RELOAD_SIGNALS) as signals:
        await settings.check_cluster()
        parts = settings.parts()
        async with (
            open_replica(settings.name, Leases[str](), **parts) as leases,
            background_tasks() as nursery,
        ):
            nursery.start_soon(settings.join_cluster, leases.server, parts["links"])
            while await anext(signals) in RELOAD_SIGNALS:
                sys.stderr.write("A witness reloads nothing: restart it to change its settings.\n")


if __name__ == "__main__":
    sys.exit(main())
