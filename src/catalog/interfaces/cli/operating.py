"""Commands for operators: servers, snapshots, events, gossip keys, join, leave and reload."""

from __future__ import annotations

import argparse
import base64
import sys

import attrs

import catalog
from catalog.cluster.operator import (
    GetAutopilotConfig,
    Peers,
    RemovePeer,
    TransferLeadership,
)
from catalog.cluster.requests import (
    ChangeKeyring,
    ForceLeave,
    JoinGossip,
    KeyAction,
    Leave,
    Metrics,
    Reload,
)
from catalog.features.events.requests import Events, FireEvent
from catalog.interfaces.cli import health
from catalog.interfaces.cli.asking import ask
from catalog.interfaces.cli.exit_status import USAGE, Failure, sentence
from catalog.interfaces.cli.output import print_json, print_table, say, yes_or_no
from catalog.interfaces.cli.queries import consistency
from catalog.requests.writes import Write
from catalog.snapshots import restore, save, unpack
from catalog.values.commands import SetAutopilotConfig
from catalog.wan.requests import ForceLeaveWan, JoinWan
from quorumkit.durable_files import write_durably

__all__ = ["run"]


def run(options: argparse.Namespace) -> None:
    """Run the command."""
    match options.command, options.__dict__.get("verb"):
        case "snapshot", "inspect":
            _inspect(options)
        case "snapshot", verb:
            ask(_save if verb == "save" else _restore, options)
        case "operator", "health":
            health.run(options)
        case "operator", verb:
            ask(OPERATOR.get(verb or "", _change), options)
        case "event", verb:
            ask(_fire if verb == "fire" else _events, options)
        case "keyring", _:
            ask(_keyring, options)
        case _:
            ask(_housekeep, options)


async def _peers(client: catalog.Catalog, options: argparse.Namespace) -> None:
    report = await client.ask(Peers(consistency(options)))
    if options.json:
        print_json(attrs.asdict(report))
        return
    rows = [
        (peer.name, peer.address, "voter" if peer.voter else "learner", yes_or_no(peer.leader))
        for peer in report.peers
    ]
    print_table(("name", "address", "role", "leader"), rows)


async def _change(client: catalog.Catalog, options: argparse.Namespace) -> None:
    if options.verb == "remove":
        index = await client.ask(RemovePeer(options.name))
        say(f"{options.name} was removed from the servers at index {index}")
    else:
        say(f"{await client.ask(TransferLeadership(options.to))} leads")


async def _rules(client: catalog.Catalog, options: argparse.Namespace) -> None:
    found = await client.ask(GetAutopilotConfig())
    rules = found.rules
    if options.rules:
        from catalog.interfaces.cli.config_file import change_rules  # noqa: PLC0415 - slow import

        try:
            rules = change_rules(rules, "\n".join(options.rules))
        except ValueError as error:
            raise Failure(f"operator autopilot: {sentence(error)}", USAGE) from None
        applied = await client.ask(Write(SetAutopilotConfig(rules, cas=found.modify_index)))
        if not applied.ok:  # another operator changed them a moment ago
            raise catalog.Refused(applied)
    if options.json:
        print_json(attrs.asdict(rules))
    else:
        print_table(("name", "value"), attrs.asdict(rules).items())


OPERATOR = {"peers": _peers, "autopilot": _rules}


async def _save(client: catalog.Catalog, options: argparse.Namespace) -> None:
    data = b"".join([piece async for piece in save(client)])
    saved = unpack(data)
    write_durably(options.file, data, mode=0o600)
    say(f"{options.file}: {len(data)} bytes, up to index {saved.index}")


async def _restore(client: catalog.Catalog, options: argparse.Namespace) -> None:
    if not options.yes and sys.stdin.isatty():
        say(f"This replaces the whole registry, on all servers, by {options.file}.")
        say("Continue? [y/N]")
        if sys.stdin.readline().strip().lower() not in ("y", "yes"):
            raise Failure("snapshot restore: nothing was changed")
    index = await restore(client, options.file.read_bytes())
    say(f"{options.file} is restored at index {index}")


def _inspect(options: argparse.Namespace) -> None:
    try:
        saved = unpack(options.file.read_bytes())
        counts = saved.counts()
    except (OSError, catalog.ProtocolError) as error:
        raise Failure(f"snapshot inspect: {options.file}: {error}") from None
    facts = {
        "cluster": saved.cluster,
        "index": saved.index,
        "version": saved.version,
        "saved": saved.time or "unknown",
        **counts,
    }
    if options.json:
        print_json(facts)
    else:
        print_table(("what", "value"), facts.items())


async def _fire(client: catalog.Catalog, options: argparse.Namespace) -> None:
    request = FireEvent(
        options.name, options.payload.encode(), options.node, options.service, options.tag
    )
    event = await client.ask(request)
    if options.json:
        print_json({"id": event.id, "name": event.name})
    else:
        say(f"event {event.name} has the id {event.id}")


async def _events(client: catalog.Catalog, options: argparse.Namespace) -> None:
    found = (await client.ask(Events(options.name))).events
    rows = [(one.clock, one.name, one.id, one.payload.decode(errors="replace")) for one in found]
    if options.json:
        names = ("clock", "name", "id", "payload")
        print_json([dict(zip(names, row, strict=True)) for row in rows])
    elif rows:
        print_table(("clock", "name", "id", "payload"), rows)
    else:
        say("no events")


async def _keyring(client: catalog.Catalog, options: argparse.Namespace) -> None:
    action, key = KeyAction(options.verb), b""
    if action is not KeyAction.LIST:
        text = sys.stdin.readline().strip() if options.key == "-" else options.key
        try:
            key = base64.b64decode(text, validate=True)
        except ValueError:
            raise Failure(f"keyring {options.verb}: the key is not base64", USAGE) from None
    report = await client.ask(ChangeKeyring(action, key, wan=options.wan, force=options.force))
    if options.json:
        print_json(attrs.asdict(report))
        return
    rows = [
        (name, f"{count} of {report.members}", report.primary.get(name, 0))
        for name, count in sorted(report.keys.items())
    ]
    print_table(("fingerprint", "installed on", "primary on"), rows)
    if action is KeyAction.ROTATE:
        setting = "encrypt_wan" if options.wan else "encrypt"
        say(f"The new key is in use. Now set `{setting}` to it in all configuration files.")
    if report.silent:
        say(f"no answer from {', '.join(report.silent)}")


async def _housekeep(client: catalog.Catalog, options: argparse.Namespace) -> None:
    match options.command:
        case "leave":
            await client.ask(Leave())
            say(f"the agent at {options.agent} has left")
        case "force-leave":
            await client.ask((ForceLeaveWan if options.wan else ForceLeave)(options.name))
            say(f"{options.name} is marked as left")
        case "metrics":
            sys.stdout.write(await client.ask(Metrics()))
        case "join":
            join = JoinWan if options.wan else JoinGossip
            count = await client.ask(join(tuple(options.addresses)))
            say(f"{count} of {len(options.addresses)} answered")
        case _:
            for line in await client.ask(Reload()):
                say(line)
