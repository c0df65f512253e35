"""Finds the agent for a command, and the certificates to connect with.

Flags come first, then environment variables, then the agent's own configuration file. Only four
settings of that file are read: checking all of them would slow down every command.
"""

from __future__ import annotations

import argparse
import os
import tomllib
from pathlib import Path
from typing import Any

from catalog.interfaces.cli.exit_status import USAGE, Failure, sentence
from catalog.interfaces.cli.parser import AGENT_VARIABLE, CONFIG_VARIABLE, DEFAULT_AGENT

__all__ = ["locate"]

DIRECTORY = Path("/etc/catalog")
TLS = ("tls_ca", "tls_cert", "tls_key")
LOOPBACK = {"0.0.0.0": "127.0.0.1", "[::]": "[::1]"}  # noqa: S104 - nothing listens here


def locate(options: argparse.Namespace) -> None:
    """Complete `options.agent` and the TLS files; raise `Failure` if a file cannot be used."""
    agent = options.agent or (None if options.config else os.environ.get(AGENT_VARIABLE))
    path = options.config or os.environ.get(CONFIG_VARIABLE)
    settings = _read(Path(path)) if path else {} if agent else _installed()
    host, _, port = str(settings.get("bind", DEFAULT_AGENT)).rpartition(":")
    options.agent = agent or f"{LOOPBACK.get(host, host)}:{port}"
    for name in TLS:
        if getattr(options, name) is None and name in settings:
            setattr(options, name, Path(str(settings[name])))


def _installed() -> dict[str, Any]:
    """Return the settings of the only agent in `DIRECTORY`; empty if there is none."""
    files = {path: _read(path) for path in sorted(DIRECTORY.glob("*.toml"))}
    agents = [path for path, settings in files.items() if "name" in settings]
    if len(agents) > 1:
        raise Failure(
            f"{DIRECTORY} configures several agents ({', '.join(one.name for one in agents)}): "
            f"choose one with --config FILE or {CONFIG_VARIABLE}",
            USAGE,
        )
    return files[agents[0]] if agents else {}


def _read(path: Path) -> dict[str, Any]:
    try:
        return tomllib.loads(path.read_text(encoding="utf-8"))
    except (OSError, ValueError) as error:
        why = error.strerror if isinstance(error, OSError) else sentence(error)
        raise Failure(
            f"cannot read the agent's address from {path}: {why}; correct that, or use --agent",
            USAGE,
        ) from None
