"""`catalog snapshot save | restore | inspect`. A snapshot is a `quorum` backup file."""

from __future__ import annotations

import sys
from pathlib import Path

import trio
from cyclopts import App

import catalog
from catalog_agent.cli.connection import ANYWHERE, Anywhere
from catalog_agent.cli.output import Table, say
from catalog_agent.exit_status import Failure
from catalog_agent.registry import AgentRegistry
from catalog_agent.snapshots import describe, restore

snapshot = App(name="snapshot", help="Back up and restore the whole registry.")


@snapshot.command(name="save")
async def save_snapshot(file: Path, /, *, via: Anywhere = ANYWHERE) -> None:
    """Save a snapshot to FILE."""
    async with via.connect() as client:
        index = await client.backup(file)
    size = (await trio.Path(file).stat()).st_size
    via.show({"bytes": size, "index": index}, f"{file}: {size} bytes, up to index {index}")


@snapshot.command(name="restore")
async def restore_snapshot(file: Path, /, *, yes: bool = False, via: Anywhere = ANYWHERE) -> None:
    """Replace the whole registry, on all servers, with the snapshot in FILE.

    Args:
        yes: Do not ask for confirmation on a terminal.

    """
    if not yes and sys.stdin.isatty():
        say(f"This replaces the whole registry, on all servers, by {file}.")
        say("Continue? [y/N]")
        if sys.stdin.readline().strip().lower() not in ("y", "yes"):
            raise Failure("the restore was cancelled")
    async with via.connect(AgentRegistry) as client:
        index = await restore(client, await trio.Path(file).read_bytes())
    via.show({"index": index}, f"{file} is restored at index {index}")


@snapshot.command
def inspect(file: Path, /, *, via: Anywhere = ANYWHERE) -> None:
    """Verify and describe FILE, without an agent."""
    try:
        facts = describe(file.read_bytes())
    except (OSError, catalog.ProtocolError) as error:
        raise Failure(f"{file}: {error}") from None
    via.show(facts, Table(("what", "value"), list(facts.items())))
