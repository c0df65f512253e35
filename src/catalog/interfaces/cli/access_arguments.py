"""Command line arguments of `catalog acl`."""

from __future__ import annotations

import argparse
from pathlib import Path
from typing import Any

from catalog.interfaces.cli.parser import add_asking, add_command, add_verbs

__all__ = ["add_commands"]

ACCESS = ("read", "list", "write")
PURPOSES = ("default", "agent", "dns", "agent_recovery")
TTL_SECONDS_MAX = 366 * 86400.0


def add_commands(commands: Any) -> None:
    """Add the command to the parser."""
    verbs = add_verbs(
        add_command(
            commands,
            "acl",
            "manage access control: tokens, policies and roles",
            epilog="""\
examples:
  catalog acl bootstrap                         create the first token
  catalog acl set-policy ops ops.hcl            create or replace a policy
  catalog acl create --service web              create a token for the service web
  catalog acl explain key write app/config      may this token do it, and why?
""",
        )
    )
    bootstrap = add_command(verbs, "bootstrap", "create the first token, which may do everything")
    add_command(verbs, "tokens", "list all tokens, without their secrets")
    create = add_command(verbs, "create", "create a token and print its secret")
    update = add_command(verbs, "update", "replace the policies, roles and identities of a token")
    update.add_argument("accessor", metavar="ACCESSOR", help="its accessor ID, or 'anonymous'")
    for verb in (create, update):
        _add_grants(verb)
        verb.add_argument("--role", action="append", default=[], metavar="NAME", help="add a role")
    for verb in (bootstrap, create):
        verb.add_argument(
            "--output", type=Path, metavar="FILE", help="write the secret to this new, private file"
        )
    create.add_argument("--ttl", type=_ttl, metavar="S", help="seconds after which it expires")
    add_command(verbs, "delete", "delete a token").add_argument("accessor", metavar="ACCESSOR")
    policies = add_command(verbs, "policies", "list all policies, or print the rules of one")
    policies.add_argument("name", metavar="NAME", nargs="?", default="")
    policy = add_command(verbs, "set-policy", "create a policy, or replace the one with its name")
    policy.add_argument("name", metavar="NAME")
    policy.add_argument("file", type=Path, metavar="FILE", help="its rules, in HCL or JSON")
    policy.add_argument("--description", default="", metavar="TEXT")
    add_command(verbs, "roles", "list all roles")
    role = add_command(verbs, "set-role", "create a role, or replace the one with its name")
    role.add_argument("name", metavar="NAME")
    _add_grants(role)
    for kind in ("policy", "role"):
        verb = add_command(verbs, f"delete-{kind}", f"delete a {kind}; its tokens stay, without it")
        verb.add_argument("name", metavar="NAME")
    own = add_command(verbs, "agent-token", "give the agent a token for its own work")
    own.add_argument("purpose", choices=PURPOSES, metavar="PURPOSE", help=", ".join(PURPOSES))
    own.add_argument(
        "secret", metavar="SECRET", help="'-' reads it from standard input; '' removes it"
    )
    explain = add_command(
        verbs, "explain", "show the rules of a token, or which of them allows or denies an access"
    )
    explain.add_argument("resource", metavar="RESOURCE", nargs="?", help="key, service, node, ...")
    explain.add_argument("access", choices=ACCESS, metavar="ACCESS", nargs="?", default="read")
    explain.add_argument("name", metavar="NAME", nargs="?", default="")
    explain.add_argument(
        "--accessor", default="", metavar="ID", help="explain this token instead of your own"
    )
    for verb in verbs.choices.values():
        add_asking(verb)


def _add_grants(parser: argparse.ArgumentParser) -> None:
    for name, what in (
        ("policy", "add a policy"),
        ("service", "add a service identity: register NAME, read all services and nodes"),
        ("node", "add a node identity, for the agent NAME"),
    ):
        parser.add_argument(f"--{name}", action="append", default=[], metavar="NAME", help=what)
    parser.add_argument("--description", default="", metavar="TEXT")


def _ttl(text: str) -> float:
    try:
        seconds = float(text)
    except ValueError:
        seconds = 0.0
    if not 0 < seconds <= TTL_SECONDS_MAX:
        raise argparse.ArgumentTypeError(f"{text!r} is not a number of seconds up to a year")
    return seconds
