"""Command line arguments of `catalog history` and `catalog top`."""

from __future__ import annotations

from typing import Any

from catalog.interfaces.cli.parser import add_asking, add_command, add_stale, count

__all__ = ["add_commands"]


def add_commands(commands: Any) -> None:
    """Add the commands of this file to the parser."""
    history = add_command(commands, "history", "list recent changes with time, cause and origin")
    history.add_argument(
        "search", metavar="TEXT", nargs="?", default="", help="only events with this text"
    )
    history.add_argument(
        "--kind", choices=("service", "node", "raft", "lock"), help="only events of this kind"
    )
    history.add_argument("--service", default="", metavar="NAME", help="only this service")
    history.add_argument("--node", default="", metavar="NAME", help="only this node")
    history.add_argument(
        "--limit", type=count, default=100, metavar="N", help="the last N events (default: 100)"
    )
    history.add_argument(
        "--at", metavar="TIME", help="list the instances at this time instead: 2026-03-01T14:02:10"
    )
    add_stale(history)
    top = add_command(commands, "top", "show the cluster, its services and its history, live")
    top.add_argument(
        "--once", action="store_true", help="print it once (the default without a terminal)"
    )
    for command in (history, top):
        add_asking(command, anywhere=True)
