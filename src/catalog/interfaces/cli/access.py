"""`catalog acl`: tokens, policies, roles, and what a token may do."""

from __future__ import annotations

import argparse
import sys
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any
from uuid import uuid4

import attrs

import catalog
from catalog.features.acl.requests import (
    Access,
    AgentToken,
    Authorize,
    Bootstrap,
    ChangeAccess,
    Policies,
    Question,
    ResolveToken,
    Roles,
    SetAgentToken,
    Tokens,
)
from catalog.features.acl.values import (
    ANONYMOUS,
    HIDDEN,
    AccessCommand,
    DeletePolicy,
    DeleteRole,
    DeleteToken,
    Identity,
    Policy,
    ResolvedToken,
    Role,
    SetPolicy,
    SetRole,
    SetToken,
    Token,
)
from catalog.interfaces.cli.asking import ask
from catalog.interfaces.cli.exit_status import FAILED, Failure, sentence
from catalog.interfaces.cli.output import print_json, print_table, say
from catalog.unchecked import replaced

__all__ = ["run"]


def run(options: argparse.Namespace) -> None:
    """Run the subcommand."""
    output: Path | None = getattr(options, "output", None)
    if output is None:
        ask(VERBS[options.verb], options)
        return
    try:
        output.touch(0o600, exist_ok=False)  # first, so that the secret cannot get lost
    except OSError as error:
        raise Failure(f"acl {options.verb}: {sentence(error)}; no token was created") from None
    try:
        ask(VERBS[options.verb], options)
    except Failure:
        output.unlink()
        raise


async def _bootstrap(client: catalog.Catalog, options: argparse.Namespace) -> None:
    try:
        _show_token(await client.ask(Bootstrap()), options)
    except catalog.PermissionDenied as error:
        raise Failure(
            f"acl bootstrap: {error}. If all management tokens are lost, write this index into the "
            f"file acl-bootstrap-reset in the leader's data directory, and repeat the command"
        ) from None


async def _tokens(client: catalog.Catalog, options: argparse.Namespace) -> None:
    found = (await client.ask(Tokens())).value
    if options.json:
        print_json([attrs.asdict(replaced(one, secret=HIDDEN)) for one in found])
        return
    names = {one.id: one.name for one in (await client.ask(Policies())).value}
    names |= {one.id: f"role {one.name}" for one in (await client.ask(Roles())).value}
    rows = [
        (
            one.accessor,
            ", ".join(
                (
                    *(names.get(link, link) for link in (*one.policies, *one.roles)),
                    *(f"{identity.kind} {identity.name}" for identity in one.identities),
                )
            ),
            "never" if one.expires is None else f"in {one.expires - time.time():.0f} s",
            one.description,
        )
        for one in found
    ]
    print_table(("accessor", "grants", "expires", "description"), rows)


async def _create(client: catalog.Catalog, options: argparse.Namespace) -> None:
    new = Token(
        str(uuid4()),
        str(uuid4()),
        options.description,
        policies=options.policy,
        roles=options.role,
        identities=_identities(options),
        expires=None if options.ttl is None else time.time() + options.ttl,
        created=time.time(),
    )
    await _change(client, SetToken(new, cas=0))
    _show_token(new, options)


async def _update(client: catalog.Catalog, options: argparse.Namespace) -> None:
    accessor = ANONYMOUS.accessor if options.accessor == "anonymous" else options.accessor
    old = (await client.ask(ResolveToken(accessor))).token
    new = attrs.evolve(
        old,
        secret=str(uuid4()) if old.secret == HIDDEN else old.secret,  # the servers then deny it
        description=options.description or old.description,
        policies=options.policy,
        roles=options.role,
        identities=_identities(options),
    )
    await _change(client, SetToken(new, cas=old.modify_index or None))


def _identities(options: argparse.Namespace) -> tuple[Identity, ...]:
    services = (Identity("service", name) for name in options.service)
    return (*services, *(Identity("node", name) for name in options.node))


def _show_token(token: Token, options: argparse.Namespace) -> None:
    if options.output is not None:
        options.output.write_text(f"{token.secret}\n", encoding="utf-8")
        token = replaced(token, secret=f"(in {options.output})")
    if options.json:
        print_json(attrs.asdict(token))
    else:
        say(f"accessor  {token.accessor}")
        say(f"secret    {token.secret}")


async def _delete(client: catalog.Catalog, options: argparse.Namespace) -> None:
    await _change(client, DeleteToken(options.accessor))


async def _policies(client: catalog.Catalog, options: argparse.Namespace) -> None:
    found = (await client.ask(Policies(options.name))).value
    if options.json:
        print_json([attrs.asdict(replaced(one, rules=())) for one in found])
    elif options.name:
        if not found:
            raise Failure(f"acl policies: there is no policy {options.name!r}", FAILED)
        say(found[0].text)
    else:
        print_table(("name", "description"), [(one.name, one.description) for one in found])


async def _set_policy(client: catalog.Catalog, options: argparse.Namespace) -> None:
    """Create a policy, or replace the one with this name."""
    text = options.file.read_text(encoding="utf-8")
    known = (await client.ask(Policies(options.name))).value
    policy_id = known[0].id if known else str(uuid4())
    await _change(client, SetPolicy(Policy(policy_id, options.name, text, options.description)))


async def _delete_policy(client: catalog.Catalog, options: argparse.Namespace) -> None:
    known = (await client.ask(Policies(options.name))).value
    await _change(client, DeletePolicy(known[0].id if known else options.name))


async def _roles(client: catalog.Catalog, options: argparse.Namespace) -> None:
    found = (await client.ask(Roles())).value
    if options.json:
        print_json([attrs.asdict(one) for one in found])
        return
    names = {one.id: one.name for one in (await client.ask(Policies())).value}
    rows = [
        (one.name, ", ".join(names.get(link, link) for link in one.policies), one.description)
        for one in found
    ]
    print_table(("name", "policies", "description"), rows)


async def _set_role(client: catalog.Catalog, options: argparse.Namespace) -> None:
    """Create a role, or replace the one with this name."""
    known = (await client.ask(Roles(options.name))).value
    role_id = known[0].id if known else str(uuid4())
    identities = _identities(options)
    role = Role(role_id, options.name, options.description, options.policy, identities)
    await _change(client, SetRole(role))


async def _delete_role(client: catalog.Catalog, options: argparse.Namespace) -> None:
    known = (await client.ask(Roles(options.name))).value
    await _change(client, DeleteRole(known[0].id if known else options.name))


async def _set_agent_token(client: catalog.Catalog, options: argparse.Namespace) -> None:
    secret = sys.stdin.readline().strip() if options.secret == "-" else options.secret  # noqa: S105
    await client.ask(SetAgentToken(AgentToken(options.purpose), secret))


async def _explain(client: catalog.Catalog, options: argparse.Namespace) -> None:
    """Show all rules of a token, or the rule that allows or denies one access."""
    if options.resource is None:
        _show_rules(await client.ask(ResolveToken(options.accessor)), options)
        return
    question = Question(options.resource, Access(options.access), options.name)
    (verdict,) = await client.ask(Authorize((question,), options.accessor))
    if options.json:
        print_json(attrs.asdict(verdict))
    else:
        say(verdict.reason)
    if not verdict.allowed:
        raise Failure("acl explain: the token does not permit it", FAILED)


def _show_rules(resolved: ResolvedToken, options: argparse.Namespace) -> None:
    rows = [(str(rule), policy.name) for policy in resolved.policies for rule in policy.rules]
    if options.json:
        print_json([{"rule": rule, "policy": policy} for rule, policy in rows])
    else:
        say(f"token {resolved.token.accessor} {resolved.token.description}".rstrip())
        print_table(("rule", "policy"), rows)
        say("Where no rule matches, the agents' default_policy decides.")


async def _change(client: catalog.Catalog, command: AccessCommand) -> None:
    applied = await client.ask(ChangeAccess(command))
    if not applied.ok:
        raise catalog.Refused(applied)


VERBS: dict[str, Callable[[catalog.Catalog, argparse.Namespace], Awaitable[Any]]] = {
    "bootstrap": _bootstrap,
    "tokens": _tokens,
    "create": _create,
    "update": _update,
    "delete": _delete,
    "policies": _policies,
    "set-policy": _set_policy,
    "delete-policy": _delete_policy,
    "roles": _roles,
    "set-role": _set_role,
    "delete-role": _delete_role,
    "agent-token": _set_agent_token,
    "explain": _explain,
}
