"""Endpoints for ACL tokens (`/v1/acl/token...`) and agent tokens (`/v1/agent/token/...`)."""

from __future__ import annotations

import time
import uuid
from collections.abc import Awaitable, Callable
from typing import Final, NoReturn

from attrs import evolve

from catalog import Refused
from catalog.lowlevel import (
    HIDDEN,
    NAMED,
    UNNAMED,
    AgentToken,
    AgentTokens,
    ResolvedToken,
    permissions_of,
)
from catalog.operator import AccessServer
from catalog.parts import UNKNOWN_ACCESS, Access, Token, Tokens
from catalog_agent.http.acl_json import (
    identities_of,
    links_of,
    policy_json,
    replication_json,
    role_json,
    seconds_of,
    token_json,
)
from catalog_agent.http.bodies import Fields, read_fields, read_list
from catalog_agent.http.endpoint import HttpRequest, checked_name
from catalog_agent.http.errors import HttpError
from catalog_agent.http.registry import read
from catalog_agent.http.responses import Response, read_headers

TTL_SECONDS: Final = (60.0, 86400.0)
"""The shortest and the longest life of a token that expires, as in Consul."""
PERMISSIONS_MAX: Final = 64
"""The maximum number of permissions in one request for `authorize`, as in Consul."""
FILTERS: Final = ("policy", "role", "authmethod", "servicename")
AGENT_TOKENS: Final = {kind.value: kind for kind in AgentToken} | {
    "acl_token": AgentToken.DEFAULT,
    "acl_agent_token": AgentToken.AGENT,
    "agent_master": AgentToken.RECOVERY,
    "acl_agent_master_token": AgentToken.RECOVERY,
    "acl_replication_token": AgentToken.REPLICATION,
}
"""The agent's own tokens by all names that Consul has had for them."""


# Tokens.


async def bootstrap(call: HttpRequest) -> Response:
    """Create the first token."""
    secret = (await read_fields(call)).text("BootstrapSecret")
    secret = secret and _uuid(secret, "BootstrapSecret")
    created = await call.catalog.call(AccessServer.bootstrap, secret)
    resolved = await call.catalog.with_token(created.secret).read(Tokens.inspect)
    return call.json(_resolved_json(resolved))


async def tokens(call: HttpRequest) -> Response:
    """Return all tokens, or those with a policy, a role or a service identity."""
    given = [name for name in FILTERS if call.text(name)]
    if len(given) > 1:
        raise HttpError(400, f"can only filter by one of {', '.join(FILTERS)}")
    found, headers = await read(call, Tokens.tokens)
    if given:
        kind = given[0]
        wanted = call.text(given[0])
        found = tuple(token for token in found if _matches_filter(token, kind, wanted))
    names = await policy_names(call)
    names |= {role.id: role.name for role in (await call.catalog.read(Tokens.roles)).value}
    return call.json([token_json(token, names) for token in found], headers=headers)


def _matches_filter(token: Token, kind: str, wanted: str) -> bool:
    match kind:
        case "policy":
            return wanted in token.policies
        case "role":
            return wanted in token.roles
        case "servicename":
            return any((of.kind, of.name) == ("service", wanted) for of in token.identities)
        case _:
            return False  # there are no logins


async def self_(call: HttpRequest) -> Response:
    """Return the token with which the request is made."""
    resolved = await call.catalog.read(Tokens.inspect)
    index = resolved.token.modify_index
    headers = read_headers(index=index, known_leader=True, last_contact=0.0, effective="leader")
    return call.json(_resolved_json(resolved), headers=headers)


async def token(call: HttpRequest) -> Response:
    """Return a token; `?expanded`: with the rules of all its policies."""
    _, headers = await read(call, Tokens.tokens, id_of(call))  # waits, if this is a blocking query
    resolved = await call.catalog.read(Tokens.inspect, id_of(call))
    body = _resolved_json(resolved)
    if call.has("expanded"):
        body |= {
            "ExpandedPolicies": [policy_json(policy) for policy in resolved.policies],
            "ExpandedRoles": [role_json(role, _names(resolved)) for role in resolved.roles],
            "AgentACLDefaultPolicy": call.site.policy,
            "AgentACLDownPolicy": "extend-cache",
        }
    return call.json(body, headers=headers)


async def create_token(call: HttpRequest) -> Response:
    """Create a token; IDs that the client does not choose are random."""
    fields = await read_fields(call)
    secret = fields.text("SecretID") or str(uuid.uuid4())
    new = Token(
        fields.text("AccessorID") or str(uuid.uuid4()),
        _uuid(secret, "SecretID"),
        local=fields.flag("Local"),
        expires=_expiry(fields),
        created=time.time(),
    )
    return await _set_token(call, _with_links(new, fields), cas=0)


async def update_token(call: HttpRequest) -> Response:
    """Replace the description and the links of a token."""
    accessor = id_of(call)
    fields = await read_fields(call)
    old = (await call.catalog.read(Tokens.inspect, accessor)).token
    secret = fields.text("SecretID")
    if old.secret == HIDDEN:  # the caller may only read tokens; the servers will say so
        old = evolve(old, secret=str(uuid.uuid4()))
    elif secret and secret != old.secret:
        raise HttpError(400, "Cannot change a token's SecretID")
    return await _set_token(call, _with_links(old, fields))


async def clone(call: HttpRequest) -> Response:
    """Create a token with the links of another one."""
    resolved = await call.catalog.read(Tokens.inspect, id_of(call))
    old = resolved.token
    existing = _names(resolved)
    new = evolve(
        old,
        policies=[policy_id for policy_id in old.policies if policy_id in existing],
        roles=[role_id for role_id in old.roles if role_id in existing],
        accessor=str(uuid.uuid4()),
        secret=str(uuid.uuid4()),
        description=(await read_fields(call)).text("Description"),
        created=time.time(),
    )
    return await _set_token(call, new, cas=0)


async def _set_token(call: HttpRequest, new: Token, *, cas: int | None = None) -> Response:
    await change(call.catalog.do(Tokens.set_token, new, cas))
    return call.json(_resolved_json(await call.catalog.read(Tokens.inspect, new.accessor)))


def _with_links(base: Token, fields: Fields) -> Token:
    return evolve(
        base,
        description=fields.text("Description"),
        policies=links_of(fields, "Policies"),
        roles=links_of(fields, "Roles"),
        identities=identities_of(fields),
    )


def _expiry(fields: Fields) -> float | None:
    """Return when a new token expires, in seconds since the epoch."""
    ttl = fields.duration("ExpirationTTL")
    until = fields.text("ExpirationTime")
    if until:
        if ttl:
            raise HttpError(400, "give ExpirationTTL or ExpirationTime, not both")
        try:
            ttl = seconds_of(until) - time.time()
        except ValueError as error:
            raise HttpError(400, f"Invalid ExpirationTime: {error}") from None
    if not ttl:
        return None
    shortest, longest = TTL_SECONDS
    if not shortest <= round(ttl) <= longest:
        raise HttpError(400, f"a token expires after 1 minute to 24 hours, not after {ttl:.10g} s")
    return time.time() + ttl


async def delete_token(call: HttpRequest) -> Response:
    """Delete a token, but not the one with which the request is made."""
    return await deleted(call, Tokens.delete_token)


def _resolved_json(resolved: ResolvedToken) -> dict[str, object]:
    return token_json(resolved.token, _names(resolved))


def _names(resolved: ResolvedToken) -> dict[str, str]:
    """Return the names of a token's policies and roles by ID."""
    policies = {policy.id: policy.name for policy in resolved.policies}
    return policies | {role.id: role.name for role in resolved.roles}


# Others.


async def replication(call: HttpRequest) -> Response:
    """Report the status of token replication from the primary data centre."""
    await call.catalog.read(Tokens.resolve)  # fails if access control is disabled
    return call.json(replication_json(await call.catalog.call(AccessServer.replication)))


async def login(call: HttpRequest) -> NoReturn:
    """Reject logins, auth methods and binding rules, which are not supported."""
    await call.catalog.read(Tokens.resolve)
    raise HttpError(501, "auth methods are not supported: create a token, or a role")


async def authorize(call: HttpRequest) -> Response:
    """Return for each permission whether the token has it."""
    asked = await read_list(call, "Request")
    if len(asked) > PERMISSIONS_MAX:
        raise HttpError(400, f"{len(asked)} permissions; at most {PERMISSIONS_MAX} are checked")
    wanted = [_parse_permission(entry) for entry in asked]
    permissions = permissions_of(await call.catalog.read(Tokens.resolve))
    return call.json(
        [
            {
                "Resource": resource,
                "Access": access.value,
                **({"Segment": name} if name else {}),
                "Allow": permissions.decide(resource, access, name).allowed,
            }
            for resource, access, name in wanted
        ]
    )


def _parse_permission(fields: Fields) -> tuple[str, Access, str]:
    resource = fields.text("Resource")
    known = sorted((*NAMED, *UNNAMED))
    if resource not in known:
        raise HttpError(400, f"{resource!r:.300} is not a resource; there are: {', '.join(known)}")
    return resource, Access(fields.text("Access")), fields.text("Segment")


async def set_agent_token(call: HttpRequest) -> Response:
    """Set one of the agent's own tokens."""
    name = call.part("kind", missing="Missing token name")
    kind = AGENT_TOKENS.get(name)
    if kind is None:
        raise HttpError(404, f"Token {name!r} is unknown")
    secret = checked_name((await read_fields(call)).text("Token"))
    await call.catalog.call(AgentTokens.set, kind, secret)
    return Response()


async def policy_names(call: HttpRequest) -> dict[str, str]:
    """Return the names of all policies by ID."""
    return {policy.id: policy.name for policy in (await call.catalog.read(Tokens.policies)).value}


async def change(write: Awaitable[int], *, if_unknown: int = 400) -> None:
    """Await the change of a token, a policy or a role; raise `HttpError` if it is refused."""
    try:
        await write
    except Refused as refused:
        status = if_unknown if refused.code == UNKNOWN_ACCESS else 400
        raise HttpError(status, refused.detail) from None


async def deleted(call: HttpRequest, command: Callable[[Tokens, str], int]) -> Response:
    """Delete the token, policy or role that the path names."""
    await change(call.catalog.do(command, id_of(call)), if_unknown=404)
    return call.json(True)


def id_of(call: HttpRequest) -> str:
    """Return the ID in the path. An invalid UUID gives status 500, as in Consul."""
    return _uuid(call.part("id", missing="Missing ID"), "ID")


def _uuid(text: str, what: str) -> str:
    try:
        uuid.UUID(text)
    except ValueError:
        raise HttpError(500, f"{what} must be a UUID, not {text[:80]!r}") from None
    return text
