"""Policies, roles and templates: `/v1/acl/policy...`, `/v1/acl/role...`.

A policy or role that does not exist is an error with status 404; for a token it is 403, as in
Consul.
"""

from __future__ import annotations

import uuid

import trio

from catalog.parts import AccessRole, Policy, Tokens
from catalog_agent.http.acl_json import (
    TEMPLATES,
    identities_of,
    links_of,
    policy_json,
    preview_json,
    role_json,
    template_json,
)
from catalog_agent.http.acl_tokens import change, deleted, id_of, policy_names
from catalog_agent.http.bodies import Fields, read_fields
from catalog_agent.http.endpoint import HttpRequest
from catalog_agent.http.errors import HttpError
from catalog_agent.http.registry import read
from catalog_agent.http.responses import Response

# Policies.


async def policies(call: HttpRequest) -> Response:
    """Return all policies without their rules."""
    found, headers = await read(call, Tokens.policies)
    listed = [policy_json(policy, rules=False) for policy in found]
    return call.json(listed, headers=headers)


async def policy(call: HttpRequest) -> Response:
    """Return a policy by its ID or name."""
    return await _policy(call, _id_or_name(call))


async def _policy(call: HttpRequest, wanted: str) -> Response:
    found, headers = await read(call, Tokens.policies, wanted)
    if not found:
        raise HttpError(404, f"Requested policy does not exist: {wanted}")
    return call.json(policy_json(found[0]), headers=headers)


async def create_policy(call: HttpRequest) -> Response:
    """Create a policy."""
    fields = await read_fields(call)
    if fields.text("ID"):
        raise HttpError(400, "Cannot specify the ID when creating a new policy")
    return await _set_policy(call, str(uuid.uuid4()), fields, cas=0)


async def update_policy(call: HttpRequest) -> Response:
    """Replace a policy."""
    await _policy(call, id_of(call))  # it must exist
    return await _set_policy(call, id_of(call), await read_fields(call))


async def _set_policy(
    call: HttpRequest, policy_id: str, fields: Fields, *, cas: int | None = None
) -> Response:
    def parse() -> Policy:
        return Policy(
            policy_id,
            fields.text("Name"),
            fields.text("Rules"),
            fields.text("Description"),
            fields.texts("Datacenters"),
        )

    new = await trio.to_thread.run_sync(parse)  # long rules take half a second
    await change(call.catalog.do(Tokens.set_policy, new, cas))
    return await _policy(call, new.id)


async def delete_policy(call: HttpRequest) -> Response:
    """Delete a policy."""
    return await deleted(call, Tokens.delete_policy)


# Roles.


async def roles(call: HttpRequest) -> Response:
    """Return all roles."""
    found, headers = await read(call, Tokens.roles)
    names = await policy_names(call)
    return call.json([role_json(role, names) for role in found], headers=headers)


async def role(call: HttpRequest) -> Response:
    """Return a role by its ID or name."""
    return await _role(call, _id_or_name(call))


async def _role(call: HttpRequest, wanted: str) -> Response:
    found, headers = await read(call, Tokens.roles, wanted)
    if not found:
        raise HttpError(404, f"Requested role does not exist: {wanted}")
    names = await policy_names(call)
    return call.json(role_json(found[0], names), headers=headers)


async def create_role(call: HttpRequest) -> Response:
    """Create a role."""
    return await _set_role(call, str(uuid.uuid4()), cas=0)


async def update_role(call: HttpRequest) -> Response:
    """Replace a role."""
    role_id = id_of(call)
    await _role(call, role_id)  # it must exist
    return await _set_role(call, role_id)


async def _set_role(call: HttpRequest, role_id: str, *, cas: int | None = None) -> Response:
    fields = await read_fields(call)
    new = AccessRole(
        role_id,
        fields.text("Name"),
        fields.text("Description"),
        links_of(fields, "Policies"),
        identities_of(fields),
    )
    await change(call.catalog.do(Tokens.set_role, new, cas))
    return await _role(call, new.id)


async def delete_role(call: HttpRequest) -> Response:
    """Delete a role."""
    return await deleted(call, Tokens.delete_role)


# Templates.


async def templates(call: HttpRequest) -> Response:
    """Return the policies that stand for identities, by name."""
    await call.catalog.read(Tokens.policies)  # it takes the same permission
    return call.json({name: template_json(name) for name in TEMPLATES})


async def template(call: HttpRequest) -> Response:
    """Return one policy template."""
    await call.catalog.read(Tokens.policies)
    return call.json(template_json(call.part("name", missing="Missing template name")))


async def preview(call: HttpRequest) -> Response:
    """Return the policy that a template makes for a name."""
    await call.catalog.read(Tokens.policies)
    name = (await read_fields(call)).text("Name")
    return call.json(preview_json(call.part("name", missing="Missing template name"), name))


def _id_or_name(call: HttpRequest) -> str:
    named = "name" in call.parts
    return call.name("name", missing="Missing name") if named else id_of(call)
