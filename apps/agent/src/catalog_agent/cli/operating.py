"""Commands for operators: servers, snapshots, events and gossip keys."""

from __future__ import annotations

import base64
import sys
from pathlib import Path
from typing import Annotated, TypeAlias

import attrs
import trio
from cyclopts import App, Parameter

import catalog
from catalog.cluster.operator import GetAutopilotConfig, Peers, RemovePeer, TransferLeadership
from catalog.members import ChangeKeyring, KeyAction
from catalog.cluster.settings import SetAutopilotConfig
from catalog_agent.cli.config_file import change_rules
from catalog_agent.cli.connection import ANYWHERE, Anywhere
from catalog_agent.cli.health import health
from catalog_agent.cli.output import Table, say, yes_or_no
from catalog_agent.cli.parameters import Input, Stale, consistency
from catalog_agent.exit_status import USAGE, Failure, sentence
from catalog_agent.features.events.requests import Events, FireEvent
from catalog_agent.snapshots import count_rows, restore, unpack

operator = App(name="operator", help="Inspect and manage the servers.")
snapshot = App(name="snapshot", help="Back up and restore the whole registry.")
event = App(name="event", help="Send and list user events.")
keyring = App(name="keyring", help="Manage the gossip encryption keys of all agents.")

Key: TypeAlias = Annotated[Input, Parameter(help="As base64; '-' reads it from standard input.")]
Wan: TypeAlias = Annotated[bool, Parameter(help="Use the keys of the WAN gossip pool.")]
Force: TypeAlias = Annotated[bool, Parameter(help="Even if nodes that are down get locked out.")]

operator.command(health)


@operator.command
async def peers(*, stale: Stale = False, via: Anywhere = ANYWHERE) -> None:
    """List the servers in Raft's configuration."""
    async with via.connect() as client:
        report = await client.ask(Peers(consistency(stale=stale)))
    rows = [
        (peer.name, peer.address, "voter" if peer.voter else "learner", yes_or_no(peer.leader))
        for peer in report.peers
    ]
    via.show(attrs.asdict(report), Table(("name", "address", "role", "leader"), rows))


@operator.command
async def remove(name: str, /, *, via: Anywhere = ANYWHERE) -> None:
    """Remove a server that will not come back."""
    async with via.connect() as client:
        index = await client.ask(RemovePeer(name))
    text = f"{name} was removed from the servers at index {index}"
    via.show({"name": name, "index": index}, text)


@operator.command
async def transfer(*, to: str | None = None, via: Anywhere = ANYWHERE) -> None:
    """Transfer leadership to another voter.

    Args:
        to: The new leader. Default: the healthiest voter.

    """
    async with via.connect() as client:
        leader = await client.ask(TransferLeadership(to))
    via.show({"leader": leader}, f"{leader} leads")


@operator.command
async def autopilot(*changes: str, via: Anywhere = ANYWHERE) -> None:
    """Show or change the rules for promoting and removing servers.

    Args:
        changes: Settings of [autopilot], such as stable_seconds=30.

    """
    async with via.connect() as client:
        found = await client.ask(GetAutopilotConfig())
        rules = found.config
        if changes:
            try:
                rules = change_rules(rules, "\n".join(changes))
            except ValueError as error:
                raise Failure(sentence(error), USAGE) from None
            await client.do(SetAutopilotConfig(rules, cas=found.modify_index))
    via.show(attrs.asdict(rules), Table(("name", "value"), list(attrs.asdict(rules).items())))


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
    async with via.connect() as client:
        index = await restore(client, await trio.Path(file).read_bytes())
    via.show({"index": index}, f"{file} is restored at index {index}")


@snapshot.command
def inspect(file: Path, /, *, via: Anywhere = ANYWHERE) -> None:
    """Verify and describe FILE, without an agent."""
    try:
        saved = unpack(file.read_bytes())
        counts = count_rows(saved)
    except (OSError, catalog.ProtocolError) as error:
        raise Failure(f"{file}: {error}") from None
    facts = {
        "cluster": saved.cluster,
        "index": saved.index,
        "version": saved.version,
        "saved": saved.time,
        **counts,
    }
    via.show(facts, Table(("what", "value"), list(facts.items())))


@event.command
async def fire(
    name: str,
    payload: str = "",
    /,
    *,
    node: str = "",
    service: str = "",
    tag: str = "",
    via: Anywhere = ANYWHERE,
) -> None:
    """Send an event to all agents that match the patterns.

    Args:
        node: A regular expression for the names of nodes.
        service: A regular expression for the names of their services.
        tag: A regular expression for the tags of these services.

    """
    async with via.connect() as client:
        sent = await client.ask(FireEvent(name, payload.encode(), node, service, tag))
    via.show({"id": sent.id, "name": sent.name}, f"event {sent.name} has the id {sent.id}")


@event.command(name="list")
async def list_events(name: str = "", /, *, via: Anywhere = ANYWHERE) -> None:
    """List the latest events that the agent received."""
    async with via.connect(filtered=True) as client:
        found = (await client.ask(Events(name))).events
    header = ("clock", "name", "id", "payload")
    rows = [(one.clock, one.name, one.id, one.payload.decode(errors="replace")) for one in found]
    via.show(
        [dict(zip(header, row, strict=True)) for row in rows], Table(header, rows, "no events")
    )


@keyring.command(name="list")
async def list_keys(*, wan: Wan = False, via: Anywhere = ANYWHERE) -> None:
    """Show the keys' fingerprints, and how many agents have each."""
    await _change_keyring(via, ChangeKeyring(KeyAction.LIST, wan=wan))


@keyring.command
async def install(key: Key, /, *, wan: Wan = False, via: Anywhere = ANYWHERE) -> None:
    """Add KEY, so that all agents can decrypt with it."""
    await _change_keyring(via, ChangeKeyring(KeyAction.INSTALL, _decoded(key), wan=wan))


@keyring.command
async def use(
    key: Key, /, *, wan: Wan = False, force: Force = False, via: Anywhere = ANYWHERE
) -> None:
    """Make KEY the primary key, with which all agents encrypt."""
    await _change_keyring(via, ChangeKeyring(KeyAction.USE, _decoded(key), wan=wan, force=force))


@keyring.command(name="remove")
async def remove_key(
    key: Key, /, *, wan: Wan = False, force: Force = False, via: Anywhere = ANYWHERE
) -> None:
    """Remove KEY from all agents."""
    await _change_keyring(via, ChangeKeyring(KeyAction.REMOVE, _decoded(key), wan=wan, force=force))


@keyring.command
async def rotate(
    key: Key, /, *, wan: Wan = False, force: Force = False, via: Anywhere = ANYWHERE
) -> None:
    """Install KEY, use it, and remove all others."""
    await _change_keyring(via, ChangeKeyring(KeyAction.ROTATE, _decoded(key), wan=wan, force=force))


def _decoded(key: str) -> bytes:
    try:
        return base64.b64decode(sys.stdin.readline().strip() if key == "-" else key, validate=True)
    except ValueError:
        raise Failure("the key is not base64", USAGE) from None


async def _change_keyring(via: Anywhere, request: ChangeKeyring) -> None:
    async with via.connect() as client:
        report = await client.ask(request)
    rows = [
        (name, f"{count} of {report.members}", report.primary.get(name, 0))
        for name, count in sorted(report.keys.items())
    ]
    notes = []
    if request.action is KeyAction.ROTATE:
        setting = "encrypt_wan" if request.wan else "encrypt"
        notes.append(
            f"The new key is in use. Now set `{setting}` to it in all configuration files."
        )
    if report.silent:
        notes.append(f"no answer from {', '.join(report.silent)}")
    listing = Table(("fingerprint", "installed on", "primary on"), rows)
    via.show(attrs.asdict(report), listing, *notes)
