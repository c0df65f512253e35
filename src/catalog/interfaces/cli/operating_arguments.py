"""Command line arguments for cluster operators."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from catalog.interfaces.cli.parser import (
    add_asking,
    add_command,
    add_stale,
    add_verbs,
    index,
    seconds,
)

__all__ = ["COMMANDS", "HOUSEKEEPING", "add_commands"]

HOUSEKEEPING = ("leave", "force-leave", "join", "reload", "metrics")
COMMANDS = ("operator", "snapshot", "event", "keyring", *HOUSEKEEPING)


def add_commands(commands: Any) -> None:
    """Add the commands of this file to the parser."""
    groups = (_add_operator, _add_snapshot, _add_event, _add_keyring)
    for add in groups:
        for verb in add(commands).choices.values():
            add_asking(verb, anywhere=True)
    _add_housekeeping(commands)


def _add_operator(commands: Any) -> Any:
    operator = add_verbs(add_command(commands, "operator", "inspect and manage the servers"))
    peers = add_command(operator, "peers", "list the servers in Raft's configuration")
    health = add_command(
        operator,
        "health",
        "show the health of the servers; status 0 if it is safe to stop one of them",
    )
    health.add_argument(
        "--tolerance",
        type=index,
        metavar="N",
        help="the number of voters that must be able to fail without stopping writes "
        "(default: as many as when all servers vote)",
    )
    health.add_argument(
        "--wait",
        type=seconds,
        default=0.0,
        metavar="SECONDS",
        help="try for this long until the status is 0, also while the agent starts",
    )
    for verb in (peers, health):
        add_stale(verb)
    remove = add_command(operator, "remove", "remove a server that will not come back")
    remove.add_argument("name", metavar="NAME")
    transfer = add_command(operator, "transfer", "transfer leadership to another voter")
    transfer.add_argument("--to", metavar="NAME", help="(default: the healthiest)")
    rules = add_command(
        operator, "autopilot", "show or change the rules for promoting and removing servers"
    )
    rules.add_argument(
        "rules",
        metavar="NAME=VALUE",
        nargs="*",
        help="a setting of [autopilot], such as stable_seconds=30",
    )
    return operator


def _add_snapshot(commands: Any) -> Any:
    snapshot = add_verbs(
        add_command(commands, "snapshot", "back up and restore the whole registry")
    )
    for name, what in (
        ("save", "save a snapshot to FILE"),
        ("restore", "replace the whole registry, on all servers, with the snapshot in FILE"),
        ("inspect", "verify and describe FILE, without an agent"),
    ):
        add_command(snapshot, name, what).add_argument("file", type=Path, metavar="FILE")
    snapshot.choices["restore"].add_argument(
        "--yes", action="store_true", help="do not ask for confirmation on a terminal"
    )
    return snapshot


def _add_event(commands: Any) -> Any:
    event = add_verbs(add_command(commands, "event", "send and list user events"))
    fire = add_command(event, "fire", "send an event to all agents that match the patterns")
    fire.add_argument("name", metavar="NAME")
    fire.add_argument("payload", metavar="PAYLOAD", nargs="?", default="")
    for flag in ("node", "service", "tag"):
        fire.add_argument(f"--{flag}", default="", metavar="PATTERN", help="a regular expression")
    listing = add_command(event, "list", "list the latest events that the agent received")
    listing.add_argument("name", metavar="NAME", nargs="?", default="")
    return event


def _add_keyring(commands: Any) -> Any:
    keyring = add_verbs(
        add_command(commands, "keyring", "manage the gossip encryption keys of all agents")
    )
    for action, what in KEY_ACTIONS.items():
        verb = add_command(keyring, action, what)
        if action != "list":
            verb.add_argument("key", metavar="KEY", help="base64; '-' reads it from standard input")
        verb.add_argument("--wan", action="store_true", help="the keys of the WAN gossip pool")
        verb.set_defaults(force=False)
        if action not in ("list", "install"):
            verb.add_argument(
                "--force", action="store_true", help="even if nodes that are down get locked out"
            )
    return keyring


def _add_housekeeping(commands: Any) -> None:
    add_command(commands, "leave", "make the agent leave the cluster and exit")
    dismiss = add_command(commands, "force-leave", "remove a failed agent from the cluster")
    dismiss.add_argument("name", metavar="NODE")
    dismiss.add_argument(
        "--wan", action="store_true", help="a server of any data centre: NODE is node.datacenter"
    )
    join = add_command(commands, "join", "make the agent join other agents")
    join.add_argument("addresses", metavar="HOST:PORT", nargs="+")
    join.add_argument(
        "--wan", action="store_true", help="servers of other data centres, at their --bind-wan"
    )
    add_command(commands, "metrics", "print the agent's metrics in Prometheus' format")
    add_command(commands, "reload", "reload the agent's configuration file and certificates")
    for name in HOUSEKEEPING:
        add_asking(commands.choices[name])


KEY_ACTIONS = {
    "list": "show the keys' fingerprints, and how many agents have each",
    "install": "add KEY, so that all agents can decrypt with it",
    "use": "make KEY the primary key, with which all agents encrypt",
    "remove": "remove KEY from all agents",
    "rotate": "install KEY, use it, and remove all others",
}
