"""The parser of the whole command line, with its help texts."""

from __future__ import annotations

import argparse
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from catalog.interfaces.cli import (
    access_arguments,
    agent_arguments,
    key_arguments,
    monitoring_arguments,
    operating_arguments,
    service_arguments,
)
from catalog.interfaces.cli.parser import Formatter, Parser, add_command, add_verbs, count, seconds

__all__ = ["build_parser", "parse", "version_line"]

DEMO_SECONDS = 5.0
SHELLS = ("bash", "zsh", "tcsh")

EPILOG = """\
examples:
  catalog demo                                  see a cluster lose its leader and recover
  catalog agent --dev                           one server, in memory, to try things out
  catalog agent --server --bootstrap-expect 3 --data-dir /var/lib/catalog \\
      --bind 10.0.0.1:8300 --join 10.0.0.2:8300 one of three servers
  catalog kv put greeting hello && catalog kv get greeting
  catalog watch web                             follow the instances of a service
  catalog lock jobs/nightly ./nightly.sh        run a program while holding a lock

exit status:
  0 success; 1 the command failed; 2 wrong usage; 3 the agent
  could not start; 4 no agent answers; 5 the lock was not free in time; 6 the lock was lost;
  129, 130, 143 interrupted (SIGHUP, SIGINT, SIGTERM); `catalog lock` returns its program's status
"""


def version_line() -> str:
    """Return the name and version of this program."""
    from importlib.metadata import version  # noqa: PLC0415 - it takes longer than all else here

    return f"catalog (quorumkit) {version('quorumkit')}"


class PrintVersion(argparse.Action):
    """Print the version and exit."""

    def __call__(self, parser: argparse.ArgumentParser, *_arguments: object) -> None:
        """See `argparse.Action`."""
        sys.stdout.write(f"{version_line()}\n")
        parser.exit()


def build_parser(command: str = "") -> argparse.ArgumentParser:
    """Return a parser for at least this command; by default for all, which takes longer."""
    parser = Parser(
        prog="catalog",
        description="Run and query the agents of a service registry.",
        epilog=EPILOG,
        formatter_class=Formatter,
        allow_abbrev=False,
    )
    parser.add_argument(
        "--version", action=PrintVersion, nargs=0, help="show program's version number and exit"
    )
    commands = parser.add_subparsers(
        dest="command", metavar="COMMAND", required=True, title="commands"
    )
    for group in (service_arguments, key_arguments, operating_arguments):
        if command in group.COMMANDS:
            group.add_commands(commands)
            return parser
    agent_arguments.add_commands(commands)
    service_arguments.add_commands(commands)
    key_arguments.add_commands(commands)
    monitoring_arguments.add_commands(commands)
    operating_arguments.add_commands(commands)
    access_arguments.add_commands(commands)
    _add_demo(commands)
    _add_tls(commands)
    _add_offline(commands)
    return parser


def parse(arguments: Sequence[str] | None) -> argparse.Namespace:
    """Return the options; raise `Failure` if they are invalid."""
    words = sys.argv[1:] if arguments is None else arguments
    return build_parser(*words[:1]).parse_args(words)


def _add_tls(commands: Any) -> None:
    create = add_command(
        add_verbs(add_command(commands, "tls", "create certificates (extra: encryption)")),
        "create",
        "create a certificate authority, or create or renew certificates that it signs",
        epilog="""\
examples:
  catalog tls create ca                   ca.pem and ca.key
  catalog tls create server s1 s2 s3      s1.pem, s1.key and so on
  catalog tls create client c1            for a client agent
  catalog tls create user shop            for an application or a person

To renew a certificate, repeat its command. An existing key is kept; delete it to get a new one.
""",
    )
    roles = ("ca", "server", "client", "user")
    create.add_argument("role", choices=roles, metavar="ROLE", help=", ".join(roles))
    create.add_argument("names", metavar="NAME", nargs="*", default=[], help="of an agent or user")
    create.add_argument(
        "--directory", type=Path, default=Path(), metavar="DIR", help="of all files (default: .)"
    )
    create.add_argument("--datacenter", default="dc1", metavar="NAME", help="(default: dc1)")
    create.add_argument("--days", type=count, metavar="N", help="validity (default: 365; ca: 3650)")
    create.add_argument(
        "--host",
        action="append",
        default=[],
        help="a host name or IP address for HTTPS clients, besides localhost; may be repeated",
    )


def _add_offline(commands: Any) -> None:
    add_command(commands, "keygen", "print a new gossip encryption key")
    validate = add_command(commands, "validate", "check a configuration file and its certificate")
    validate.add_argument("file", type=Path, metavar="FILE")
    completion = add_command(
        commands,
        "completion",
        "print a script that completes this command in a shell (extra: cli)",
        epilog="""\
examples:
  catalog completion bash > ~/.local/share/bash-completion/completions/catalog
  catalog completion zsh > /usr/local/share/zsh/site-functions/_catalog
""",
    )
    completion.add_argument("shell", choices=SHELLS, metavar="SHELL", help=", ".join(SHELLS))
    add_command(commands, "version", "print the version")


def _add_demo(commands: Any) -> None:
    demo = add_command(
        commands,
        "demo",
        "run a cluster of real processes, kill some of them, and check that no data is lost",
        epilog="""\
The demo starts three servers and a client agent on free loopback ports. Providers offer an HTTP
service, a consumer calls the providers that it finds, and writers write keys. The demo then kills
the leader, a provider and the client agent's node, and restarts the old leader from its disk. It
checks that no acknowledged write was lost, that the consumer saw each change, and that the
restarted server caught up.

With --datacenters 2 or 3 it starts several clusters with a simulated WAN between them. It kills all
providers of the first data centre, so that the consumer fails over to the next one, and restarts
them. Then it partitions the WAN. It checks that each data centre kept serving writes and reads,
and could read the others' writes afterwards.

The exit status is 1 if a check fails. The demo leaves no process and no file behind.
""",
    )
    demo.add_argument(
        "--seconds",
        type=seconds,
        default=DEMO_SECONDS,
        metavar="S",
        help="seconds of undisturbed load before the first kill; the rest takes about 20 s "
        "(default: %(default)g)",
    )
    demo.add_argument(
        "--servers",
        type=int,
        choices=(3, 5),
        default=3,
        help="the number of servers in each data centre (default: %(default)s)",
    )
    story = demo.add_mutually_exclusive_group()
    story.add_argument(
        "--partition",
        action="store_true",
        help="instead: split a cluster without servers, use both sides, and heal it",
    )
    story.add_argument(
        "--datacenters",
        type=int,
        choices=(1, 2, 3),
        default=1,
        help="the number of data centres; with several, the WAN fails (default: %(default)s)",
    )
    demo.add_argument(
        "--stay", action="store_true", help="keep the cluster and its web page running until Ctrl-C"
    )
    demo.add_argument(
        "--keep", type=Path, metavar="DIR", help="keep data directories and logs in DIR, a new one"
    )
    demo.add_argument(
        "--json", action="store_true", help="print nothing but one summary object at the end"
    )
