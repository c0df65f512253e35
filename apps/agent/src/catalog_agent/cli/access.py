"""`catalog acl`: tokens, policies, roles, and what a token may do."""

from __future__ import annotations

import sys
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Annotated, Any, Final, Literal, TypeAlias
from uuid import uuid4

import attrs
import trio
from cyclopts import App, Parameter

import catalog
from catalog.lowlevel import (
    ANONYMOUS,
    HIDDEN,
    NAMED,
    UNNAMED,
    AgentToken,
    AgentTokens,
    Bearer,
    evolve_unchecked,
    permissions_of,
)
from catalog.operator import AccessServer
from catalog.parts import Access, AccessRole, Identity, Policy, Token, Tokens
from catalog_agent.cli.connection import LOCAL, Local
from catalog_agent.cli.output import Table
from catalog_agent.cli.parameters import Input, Name, Names, duration
from catalog_agent.exit_status import USAGE, Failure, sentence

acl = App(
    name="acl",
    help="Manage access control: tokens, policies and roles.",
    help_epilogue="""\
```
catalog acl bootstrap                     create the first token
catalog acl mode enforce                  deny what no rule allows, on all agents
catalog acl set-policy ops ops.hcl        create or replace a policy
catalog acl create --service web          create a token for the service web
catalog acl explain key write app/config  may this token do it, and why?
```
""",
)

Lifetime: TypeAlias = Annotated[float, duration(366 * 86400.0)]


@Parameter(name="*")
@attrs.frozen(kw_only=True)
class Grants:
    """The flags that attach policies and identities to a token or a role.

    Args:
        policy: A policy to attach. May be repeated.
        service: A service identity, which may register this service and read all services and
            nodes.
        node: A node identity, for the agent with this name.
        description: A human-readable description.

    """

    policy: Names = ()
    service: Names = ()
    node: Names = ()
    description: str = ""

    def identities(self, before: tuple[Identity, ...] = ()) -> tuple[Identity, ...]:
        """Return the identities, keeping their data centres from `before`; no flag sets them."""
        found: list[Identity] = []
        for kind, names in (("service", self.service), ("node", self.node)):
            for name in names:
                same = [
                    identity
                    for identity in before
                    if (identity.kind, identity.name) == (kind, name)
                ]
                found += same or [Identity(kind, name)]
        return tuple(found)


NO_GRANTS: Final = Grants()


@acl.command
async def bootstrap(*, output: Path | None = None, via: Local = LOCAL) -> None:
    """Create the initial management token.

    Args:
        output: Write the secret to this new, private file.

    """
    with _reserve_secret_file(output):
        async with via.connect() as client:
            try:
                token = await client.call(AccessServer.bootstrap)
            except catalog.Denied as error:
                raise Failure(
                    f"{error}. If all management tokens are lost, write this index into the file "
                    f"acl-bootstrap-reset in the leader's data directory, and repeat the command"
                ) from None
    _show_token(token, output, via)


@acl.command
async def tokens(*, via: Local = LOCAL) -> None:
    """List all tokens, without their secrets."""
    async with via.connect() as client:
        found = (await client.read(Tokens.tokens)).value
        names = {policy.id: policy.name for policy in (await client.read(Tokens.policies)).value}
        names |= {role.id: f"role {role.name}" for role in (await client.read(Tokens.roles)).value}
    rows = [
        (
            token.accessor,
            _describe_grants(token, names),
            "never" if token.expires is None else f"in {token.expires - time.time():.0f} s",
            token.description,
        )
        for token in found
    ]
    via.show(
        [attrs.asdict(evolve_unchecked(token, secret=HIDDEN)) for token in found],
        Table(("accessor", "grants", "expires", "description"), rows),
    )


@acl.command
async def create(
    *,
    grants: Grants = NO_GRANTS,
    role: Names = (),
    ttl: Lifetime | None = None,
    output: Path | None = None,
    via: Local = LOCAL,
) -> None:
    """Create a token and print its secret.

    Args:
        role: A role to attach. May be repeated.
        ttl: How long until the token expires.
        output: Write the secret to this new, private file.

    """
    token = Token(
        str(uuid4()),
        str(uuid4()),
        grants.description,
        policies=grants.policy,
        roles=role,
        identities=grants.identities(),
        expires=None if ttl is None else time.time() + ttl,
        created=time.time(),
    )
    with _reserve_secret_file(output):
        async with via.connect() as client:
            await client.do(Tokens.set_token, token, cas=0)
    _show_token(token, output, via)


@acl.command
async def update(
    accessor: Name, /, *, grants: Grants = NO_GRANTS, role: Names = (), via: Local = LOCAL
) -> None:
    """Replace the policies, roles and identities of a token.

    Args:
        accessor: The token's accessor ID, or 'anonymous'.
        role: A role to attach. May be repeated.

    """
    accessor = ANONYMOUS.accessor if accessor == "anonymous" else accessor
    async with via.connect() as client:
        old = (await client.read(Tokens.inspect, accessor)).token
        new = attrs.evolve(
            old,
            secret=str(uuid4()) if old.secret == HIDDEN else old.secret,  # servers then deny it
            description=grants.description or old.description,
            policies=grants.policy,
            roles=role,
            identities=grants.identities(old.identities),
        )
        _check_keeps_rights(grants, old, new)
        await client.do(Tokens.set_token, new, cas=old.modify_index or None)


@acl.command
async def delete(accessor: str, /, *, via: Local = LOCAL) -> None:
    """Delete a token."""
    async with via.connect() as client:
        await client.do(Tokens.delete_token, accessor)


@acl.command
async def policies(name: str = "", /, *, via: Local = LOCAL) -> None:
    """List all policies, or print the rules of one."""
    async with via.connect() as client:
        found = (await client.read(Tokens.policies, name)).value
    if name and not found and not via.json:
        raise Failure(f"there is no policy {name!r}")
    listing = Table(
        ("name", "description"), [(policy.name, policy.description) for policy in found]
    )
    via.show(
        [attrs.asdict(evolve_unchecked(policy, rules=())) for policy in found],
        found[0].text if name and found else listing,
    )


@acl.command
async def set_policy(
    name: Name, file: Path, /, *, description: str = "", via: Local = LOCAL
) -> None:
    """Create a policy, or replace its rules while keeping any data centre restriction.

    Args:
        file: The policy's rules, in HCL or JSON.
        description: A human-readable description. Default: unchanged.

    """
    text = await trio.Path(file).read_text(encoding="utf-8")
    async with via.connect() as client:
        known = (await client.read(Tokens.policies, name)).value
        old = known[0] if known else Policy(str(uuid4()), name)
        new = Policy(old.id, old.name, text, description or old.description, old.datacenters)
        await client.do(Tokens.set_policy, new)


@acl.command
async def delete_policy(name: Name, /, *, via: Local = LOCAL) -> None:
    """Delete a policy. Tokens that use it are kept, but lose the policy."""
    async with via.connect() as client:
        known = (await client.read(Tokens.policies, name)).value
        await client.do(Tokens.delete_policy, known[0].id if known else name)


@acl.command
async def roles(*, via: Local = LOCAL) -> None:
    """List all roles."""
    async with via.connect() as client:
        found = (await client.read(Tokens.roles)).value
        names = {policy.id: policy.name for policy in (await client.read(Tokens.policies)).value}
    rows = [(role.name, _describe_grants(role, names), role.description) for role in found]
    via.show([attrs.asdict(role) for role in found], Table(("name", "grants", "description"), rows))


@acl.command
async def set_role(name: Name, /, *, grants: Grants = NO_GRANTS, via: Local = LOCAL) -> None:
    """Create a role, or replace its policies and identities."""
    async with via.connect() as client:
        known = (await client.read(Tokens.roles, name)).value
        old = known[0] if known else AccessRole(str(uuid4()), name)
        identities = grants.identities(old.identities)
        description = grants.description or old.description
        new = AccessRole(old.id, old.name, description, grants.policy, identities)
        _check_keeps_rights(grants, old, new)
        await client.do(Tokens.set_role, new)


@acl.command
async def delete_role(name: Name, /, *, via: Local = LOCAL) -> None:
    """Delete a role. Tokens that use it are kept, but lose the role."""
    async with via.connect() as client:
        known = (await client.read(Tokens.roles, name)).value
        await client.do(Tokens.delete_role, known[0].id if known else name)


@acl.command
async def mode(
    mode: Literal["enforce", "report-only", "off"] | None = None,
    /,
    *,
    default_policy: Literal["allow", "deny"] | None = None,
    primary: Name = "",
    via: Local = LOCAL,
) -> None:
    """Show or change how all agents of this data centre enforce tokens.

    Args:
        default_policy: The decision when no rule matches.
        primary: The data centre that manages the tokens. Name the local data centre to promote it.
            If the new primary shares no token with this data centre, replication waits for
            `accept-primary`.

    """
    changes: dict[str, Any] = {}
    if mode is not None:
        changes |= {"enabled": mode != "off", "report_only": mode == "report-only"}
    if default_policy is not None:
        changes["default_policy"] = default_policy
    if primary:
        changes["primary_datacenter"] = primary
    async with via.connect() as client:
        if changes:
            wanted = attrs.evolve(await client.read(Tokens.enforcement), **changes)
            await client.do(Tokens.set_enforcement, wanted)
        enforcement = await client.read(Tokens.enforcement)
    via.show(attrs.asdict(enforcement), f"access control is {enforcement}")


@acl.command
async def accept_primary(*, via: Local = LOCAL) -> None:
    """Replicate tokens from a rebuilt primary data centre, deleting any that it lacks."""
    async with via.connect() as client:
        await client.do(Tokens.accept_primary)


@acl.command
async def agent_token(
    purpose: Literal["default", "agent", "dns", "agent_recovery"],
    secret: Input,
    /,
    *,
    via: Local = LOCAL,
) -> None:
    """Set the token that the agent uses for its own requests.

    Args:
        secret: The token's secret. Use '-' to read it from standard input, or '' to clear it.

    """
    if secret == "-":  # noqa: S105
        secret = sys.stdin.readline().strip()
        if not secret:  # as from a program that has failed
            raise Failure("standard input has no secret; the agent keeps its token", USAGE)
    async with via.connect(one_agent=True) as client:
        await client.call(AgentTokens.set, AgentToken(purpose), secret)


@acl.command
async def explain(
    resource: str = "",
    access: Literal["read", "list", "write"] = "read",
    name: str = "",
    /,
    *,
    accessor: Name = "",
    via: Local = LOCAL,
) -> None:
    """Show a token's rules, or which rule allows or denies a given access.

    Args:
        resource: For example key, service or node.
        accessor: Explain this token instead of your own.

    """
    if resource and resource not in (*NAMED, *UNNAMED):
        known = ", ".join((*NAMED, *UNNAMED))
        raise Failure(f"there is no resource {resource!r}; there are: {known}")
    async with via.connect() as client:
        bearer = await client.read(Tokens.resolve, accessor)
        if not resource:
            token = (await client.read(Tokens.inspect, accessor)).token
            _show_rules(token, bearer, via)
            return
    decision = permissions_of(bearer).decide(resource, Access(access), name)
    via.show({"allowed": decision.allowed, "reason": str(decision)}, str(decision))
    if not decision.allowed:
        raise Failure("the token does not permit it")


def _check_keeps_rights(grants: Grants, old: Token | AccessRole, new: Token | AccessRole) -> None:
    """Refuse a change that looks like a new description, but would take all rights."""
    if grants.description and _describe_grants(old, {}) and not _describe_grants(new, {}):
        raise Failure(
            "--description alone would take all rights away: repeat the flags that grant them, or "
            "remove them without --description",
            USAGE,
        )


def _describe_grants(holder: Token | AccessRole, names: Mapping[str, str]) -> str:
    """List the policies, roles and identities; `names` has the texts for their IDs."""
    links = (*holder.policies, *holder.roles) if isinstance(holder, Token) else holder.policies
    identities = (f"{identity.kind} {identity.name}" for identity in holder.identities)
    return ", ".join((*(names.get(link, link) for link in links), *identities))


@contextmanager
def _reserve_secret_file(output: Path | None) -> Iterator[None]:
    """Create the file for a secret before the token, so that the secret cannot get lost."""
    if output is not None:
        try:
            output.touch(0o600, exist_ok=False)
        except OSError as error:
            raise Failure(f"{sentence(error)}; no token was created") from None
    try:
        yield
    except Exception:
        if output is not None:
            output.unlink()
        raise


def _show_token(token: Token, output: Path | None, via: Local) -> None:
    if output is not None:
        output.write_text(f"{token.secret}\n", encoding="utf-8")
        token = evolve_unchecked(token, secret=f"(in {output})")
    via.show(attrs.asdict(token), f"accessor  {token.accessor}", f"secret    {token.secret}")


def _show_rules(token: Token, bearer: Bearer, via: Local) -> None:
    rows = [(str(rule), policy) for policy, rules in bearer.policies for rule in rules]
    via.show(
        [{"rule": rule, "policy": policy} for rule, policy in rows],
        f"token {token.accessor} {token.description}".rstrip(),
        Table(("rule", "policy"), rows),
        "Where no rule matches, the default policy decides; see `catalog acl mode`.",
    )
