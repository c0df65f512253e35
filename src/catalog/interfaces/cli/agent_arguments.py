"""The command line of `catalog agent`."""

from __future__ import annotations

import argparse
from pathlib import Path
from typing import Any

from catalog.config import JOIN_SECONDS, UNIX
from catalog.interfaces.cli.parser import DEFAULT_AGENT, add_command, address, count, seconds, seed

__all__ = ["add_commands"]


def add_commands(commands: Any) -> None:
    """Add `agent` to the parser."""
    agent = add_command(
        commands,
        "agent",
        "run an agent until SIGINT or SIGTERM; then a client leaves, a server stops",
        epilog="""\
Raft, gossip and requests share one port (TCP and UDP). TLS, gossip encryption and access control
are set in the configuration file: see docs/production.md and docs/settings.md.

A second signal ends the agent at once. A server that stops transfers leadership and stays a voter;
`catalog leave` makes any agent leave the cluster.

examples:
  catalog agent --dev
  catalog agent --dev --http 127.0.0.1:8500 --dns 127.0.0.1:8600
  catalog agent --server --bootstrap-expect 3 --data-dir ./s1 --name s1 --bind 127.0.0.1:8301 \\
      --join 127.0.0.1:8302 --join 127.0.0.1:8303
  catalog agent --name edge --bind 127.0.0.1:8310 --join 127.0.0.1:8301
  catalog agent --dev --bind-wan 127.0.0.1:8302
  catalog agent --dev --datacenter dc2 --bind 127.0.0.1:8400 --bind-wan 127.0.0.1:8402 \\
      --retry-join-wan 127.0.0.1:8302
""",
    )
    _add_server_flags(agent)
    _add_gossip_flags(agent)
    _add_wan_flags(agent)
    _add_interface_flags(agent)
    agent.add_argument(
        "--config",
        type=Path,
        metavar="FILE",
        help="settings and services, as TOML, instead of all other flags; SIGHUP reloads it",
    )
    agent.add_argument(
        "--dev", action="store_true", help="run a single server in memory, for development"
    )
    agent.add_argument("--log-json", action="store_true", help="log one JSON object per line")
    agent.add_argument(
        "--log-level",
        choices=("debug", "info", "warning", "error"),
        default="info",
        metavar="LEVEL",
        help="debug, info, warning or error (default: %(default)s)",
    )


def _add_server_flags(agent: argparse.ArgumentParser) -> None:
    agent.add_argument(
        "--server", action="store_true", help="run a server, which takes part in Raft"
    )
    agent.add_argument(
        "--serverless",
        action="store_true",
        help="the cluster has no servers: services spread by gossip; no keys, sessions or locks",
    )
    agent.add_argument(
        "--bootstrap-expect",
        type=count,
        metavar="N",
        help="the number of servers that bootstrap a new cluster together: 1, 3 or 5",
    )
    agent.add_argument(
        "--data-dir",
        type=Path,
        metavar="DIR",
        help="the directory for the Raft log and registrations (default: keep them in memory)",
    )


def _add_gossip_flags(agent: argparse.ArgumentParser) -> None:
    agent.add_argument(
        "--bind",
        type=address,
        default=DEFAULT_AGENT,
        metavar="HOST:PORT",
        help="the address to listen on, which the others must reach (default: %(default)s)",
    )
    agent.add_argument(
        "--advertise",
        type=address,
        metavar="HOST:PORT",
        help="where the others reach this agent, if not at --bind: behind NAT, or with 0.0.0.0",
    )
    agent.add_argument(
        "--join",
        type=seed,
        action="append",
        default=[],
        metavar="HOST:PORT",
        help="an agent of the cluster, or an SRV name; may be repeated, one that answers is enough",
    )
    agent.add_argument(
        "--join-timeout",
        type=seconds,
        default=JOIN_SECONDS,
        metavar="SECONDS",
        help="how long to try the --join addresses before giving up (default: %(default)g)",
    )
    agent.add_argument(
        "--name", metavar="NAME", help="unique in the cluster (default: host name and port)"
    )
    agent.add_argument("--datacenter", default="dc1", metavar="NAME", help="(default: %(default)s)")
    agent.add_argument(
        "--cluster",
        default="default",
        metavar="NAME",
        help="agents with another cluster name are refused (default: %(default)s)",
    )


def _add_wan_flags(agent: argparse.ArgumentParser) -> None:
    agent.add_argument(
        "--bind-wan",
        type=address,
        metavar="HOST:PORT",
        help="the address for servers of other data centres, TCP and UDP (default: none)",
    )
    agent.add_argument(
        "--advertise-wan",
        type=address,
        metavar="HOST:PORT",
        help="where other data centres reach this server, if not at --bind-wan",
    )
    agent.add_argument(
        "--retry-join-wan",
        type=seed,
        action="append",
        default=[],
        metavar="HOST:PORT",
        help="the WAN address of a server in another data centre; may be repeated",
    )


def _add_interface_flags(agent: argparse.ArgumentParser) -> None:
    agent.add_argument(
        "--http",
        type=lambda text: text if text.startswith(UNIX) else address(text),
        metavar="HOST:PORT",
        help="serve Consul's HTTP API here: usually 127.0.0.1:8500, or unix://PATH (extra: http)",
    )
    agent.add_argument(
        "--ui",
        action="store_true",
        help="serve the web page at /ui/ of --http (default with --dev)",
    )
    agent.add_argument(
        "--dns",
        type=address,
        metavar="HOST:PORT",
        help="serve DNS here (UDP and TCP), usually 127.0.0.1:8600 (extra: dns)",
    )
    agent.add_argument(
        "--dns-recursor",
        type=address,
        action="append",
        default=[],
        metavar="HOST:PORT",
        help="a resolver for other domains; may be repeated (default: they are refused)",
    )
