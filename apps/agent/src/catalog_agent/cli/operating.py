"""Commands for operators: servers, events and gossip keys."""

from __future__ import annotations

import base64
import sys
from typing import Annotated, TypeAlias

import attrs
from cyclopts import App, Parameter

from catalog.operator import KeyAction, Membership, Operator, Settings, Wan
from catalog_agent.cli.config_file import change_rules
from catalog_agent.cli.connection import ANYWHERE, Anywhere
from catalog_agent.cli.health import health
from catalog_agent.cli.output import Table, yes_or_no
from catalog_agent.cli.parameters import Input, Stale
from catalog_agent.exit_status import USAGE, Failure, sentence
from catalog_agent.features.events import UserEvents

operator = App(name="operator", help="Inspect and manage the servers.")
event = App(name="event", help="Send and list user events.")
keyring = App(name="keyring", help="Manage the gossip encryption keys of all agents.")

Key: TypeAlias = Annotated[Input, Parameter(help="The key in base64, or '-' for standard input.")]
OfWan: TypeAlias = Annotated[bool, Parameter(help="Use the keys of the WAN gossip pool.")]
Force: TypeAlias = Annotated[bool, Parameter(help="Proceed even if this locks out failed nodes.")]

operator.command(health)


@operator.command
async def peers(*, stale: Stale = False, via: Anywhere = ANYWHERE) -> None:
    """List the servers in the Raft configuration."""
    async with via.connect() as client:
        report = await client.call(Operator.peers, stale=stale)
    rows = [
        (peer.name, peer.address, "voter" if peer.voter else "learner", yes_or_no(peer.leader))
        for peer in report.peers
    ]
    via.show(attrs.asdict(report), Table(("name", "address", "role", "leader"), rows))


@operator.command
async def remove(name: str, /, *, via: Anywhere = ANYWHERE) -> None:
    """Remove a server that will not come back."""
    async with via.connect() as client:
        index = await client.call(Operator.remove_peer, name)
    text = f"{name} was removed from the servers at index {index}"
    via.show({"name": name, "index": index}, text)


@operator.command
async def transfer(*, to: str | None = None, via: Anywhere = ANYWHERE) -> None:
    """Transfer leadership to another voter.

    Args:
        to: The new leader. Default: the healthiest voter.

    """
    async with via.connect() as client:
        leader = await client.call(Operator.transfer_leadership, to)
    via.show({"leader": leader}, f"{leader} leads")


@operator.command
async def autopilot(*changes: str, via: Anywhere = ANYWHERE) -> None:
    """Show or change the rules for promoting and removing servers.

    Args:
        changes: New [autopilot] settings, such as stable_seconds=30.

    """
    async with via.connect() as client:
        found = await client.call(Operator.autopilot_config)
        rules = found.config
        if changes:
            try:
                rules = change_rules(rules, "\n".join(changes))
            except ValueError as error:
                raise Failure(sentence(error), USAGE) from None
            await client.do(Settings.set_autopilot, rules, cas=found.modify_index)
    via.show(attrs.asdict(rules), Table(("name", "value"), list(attrs.asdict(rules).items())))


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
        node: A regular expression that matches node names.
        service: A regular expression that matches service names.
        tag: A regular expression that matches those services' tags.

    """
    async with via.connect() as client:
        sent = await client.call(UserEvents.fire, name, payload.encode(), node, service, tag)
    via.show({"id": sent.id, "name": sent.name}, f"event {sent.name} has the id {sent.id}")


@event.command(name="list")
async def list_events(name: str = "", /, *, via: Anywhere = ANYWHERE) -> None:
    """List the latest events that the agent received."""
    async with via.connect(filtered=True) as client:
        found = (await client.call(UserEvents.list, name)).events
    header = ("clock", "name", "id", "payload")
    rows = [
        (event.clock, event.name, event.id, event.payload.decode(errors="replace"))
        for event in found
    ]
    via.show(
        [dict(zip(header, row, strict=True)) for row in rows], Table(header, rows, "no events")
    )


@keyring.command(name="list")
async def list_keys(*, wan: OfWan = False, via: Anywhere = ANYWHERE) -> None:
    """Show each key's fingerprint and how many agents hold it."""
    await _change_keyring(via, KeyAction.LIST, wan=wan)


@keyring.command
async def install(key: Key, /, *, wan: OfWan = False, via: Anywhere = ANYWHERE) -> None:
    """Add KEY, so that all agents can decrypt with it."""
    await _change_keyring(via, KeyAction.INSTALL, _decode_key(key), wan=wan)


@keyring.command
async def use(
    key: Key, /, *, wan: OfWan = False, force: Force = False, via: Anywhere = ANYWHERE
) -> None:
    """Make KEY the primary key, which all agents use for encryption."""
    await _change_keyring(via, KeyAction.USE, _decode_key(key), wan=wan, force=force)


@keyring.command(name="remove")
async def remove_key(
    key: Key, /, *, wan: OfWan = False, force: Force = False, via: Anywhere = ANYWHERE
) -> None:
    """Remove KEY from all agents."""
    await _change_keyring(via, KeyAction.REMOVE, _decode_key(key), wan=wan, force=force)


@keyring.command
async def rotate(
    key: Key, /, *, wan: OfWan = False, force: Force = False, via: Anywhere = ANYWHERE
) -> None:
    """Install KEY, use it, and remove all others."""
    await _change_keyring(via, KeyAction.ROTATE, _decode_key(key), wan=wan, force=force)


def _decode_key(key: str) -> bytes:
    try:
        return base64.b64decode(sys.stdin.readline().strip() if key == "-" else key, validate=True)
    except ValueError:
        raise Failure("the key is not base64", USAGE) from None


async def _change_keyring(
    via: Anywhere, action: KeyAction, key: bytes = b"", *, wan: bool, force: bool = False
) -> None:
    async with via.connect() as client:
        change = Wan.change_keys if wan else Membership.change_keys
        report = await client.call(change, action, key, force=force)
    rows = [
        (name, f"{count} of {report.members}", report.primary.get(name, 0))
        for name, count in sorted(report.keys.items())
    ]
    notes = []
    if action is KeyAction.ROTATE:
        setting = "encrypt_wan" if wan else "encrypt"
        notes.append(
            f"The new key is in use. Now set `{setting}` to it in all configuration files."
        )
    if report.silent:
        notes.append(f"no answer from {', '.join(report.silent)}")
    listing = Table(("fingerprint", "installed on", "primary on"), rows)
    via.show(attrs.asdict(report), listing, *notes)
