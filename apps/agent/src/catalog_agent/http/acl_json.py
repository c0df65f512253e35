"""Tokens, policies and roles as Consul's JSON objects, and back.

Consul has two ways to write an identity: directly, or as a templated policy. Here both forms are
stored alike.
"""

from __future__ import annotations

import base64
import json
from datetime import UTC, datetime
from hashlib import blake2b
from typing import Final

from catalog.operator import ReplicationStatus
from catalog.parts import AccessRole, Identity, Policy, Token
from catalog_agent.http.bodies import Fields
from catalog_agent.http.errors import HttpError
from catalog_agent.http.to_json import Json

TEMPLATES: Final = {"builtin/service": "service", "builtin/node": "node"}
"""The kinds of identities by the name of the template."""
NEVER: Final = "0001-01-01T00:00:00Z"


def token_json(token: Token, names: dict[str, str]) -> Json:
    """Return a token; `names` maps policy and role IDs to names."""
    body = {
        "AccessorID": token.accessor,
        "SecretID": token.secret,
        "Description": token.description,
        **_links("Policies", token.policies, names),
        **_links("Roles", token.roles, names),
        **_identities(token.identities),
        "Local": token.local,
    }
    if token.expires is not None:
        body["ExpirationTime"] = _time(token.expires)
    return _with_stored_fields(body, token) | {"CreateTime": _time(token.created)}


def role_json(role: AccessRole, names: dict[str, str]) -> Json:
    """Return a role; `names` maps policy IDs to names."""
    body = {
        "ID": role.id,
        "Name": role.name,
        "Description": role.description,
        **_links("Policies", role.policies, names),
        **_identities(role.identities),
    }
    return _with_stored_fields(body, role)


def policy_json(policy: Policy, *, rules: bool = True) -> Json:
    """Return a policy, with or without its rules."""
    body: Json = {"ID": policy.id, "Name": policy.name, "Description": policy.description}
    body["Rules"] = policy.text
    if policy.datacenters:
        body["Datacenters"] = list(policy.datacenters)
    return {
        name: value
        for name, value in _with_stored_fields(body, policy).items()
        if rules or name != "Rules"
    }


def replication_json(status: ReplicationStatus) -> Json:
    """Return the state of replication. Policies, roles and tokens are copied together."""
    success, error = (
        NEVER if moment is None else _time(moment)
        for moment in (status.last_success, status.last_error)
    )
    return {
        "Enabled": bool(status.source),
        "Running": status.running,
        "SourceDatacenter": status.source,
        "ReplicationType": "tokens" if status.source else "",
        "ReplicatedIndex": status.index,
        "ReplicatedRoleIndex": status.index,
        "ReplicatedTokenIndex": status.index,
        "LastSuccess": success,
        "LastError": error,
        "LastErrorMessage": status.last_error_message,
    }


def _with_stored_fields(body: Json, row: Token | AccessRole | Policy) -> Json:
    """Return a body with what the registry adds."""
    digest = blake2b(json.dumps(body, sort_keys=True).encode(), digest_size=32).digest()
    return body | {
        "Hash": base64.b64encode(digest).decode(),
        "CreateIndex": row.create_index,
        "ModifyIndex": row.modify_index,
    }


def _links(field: str, ids: tuple[str, ...], names: dict[str, str]) -> Json:
    links = [{"ID": link_id, "Name": names[link_id]} for link_id in ids if link_id in names]
    return {field: links} if links else {}


def _identities(identities: tuple[Identity, ...]) -> Json:
    body: Json = {}
    for identity in identities:
        places = {"Datacenters": list(identity.datacenters)} if identity.datacenters else {}
        if identity.templated:
            entry = {
                "TemplateName": f"builtin/{identity.kind}",
                "TemplateVariables": {"name": identity.name},
                **places,
            }
            body.setdefault("TemplatedPolicies", []).append(entry)
        elif identity.kind == "service":
            body.setdefault("ServiceIdentities", []).append(
                {"ServiceName": identity.name, **places}
            )
        else:
            entry = {"NodeName": identity.name, "Datacenter": "".join(identity.datacenters)}
            body.setdefault("NodeIdentities", []).append(entry)
    return body


def links_of(fields: Fields, name: str) -> tuple[str, ...]:
    """Return the IDs or names in a list of links."""
    return tuple(entry.text("ID") or entry.text("Name") for entry in fields.objects(name))


def identities_of(fields: Fields) -> tuple[Identity, ...]:
    """Return the identities in the body of a token or role."""
    services = (
        Identity("service", entry.text("ServiceName"), entry.texts("Datacenters"))
        for entry in fields.objects("ServiceIdentities")
    )
    nodes = (
        Identity("node", entry.text("NodeName"), (entry.text("Datacenter"),))
        for entry in fields.objects("NodeIdentities")
    )
    templated = (
        Identity(
            _template(entry.text("TemplateName")),
            entry.object("TemplateVariables").text("Name"),
            entry.texts("Datacenters"),
            templated=True,
        )
        for entry in fields.objects("TemplatedPolicies")
    )
    return (*services, *nodes, *templated)


def template_json(name: str) -> Json:
    """Return a template with its rules, in which `${name}` is to be replaced."""
    text = Identity(_template(name), "${name}").policy.text
    schema = {"type": "object", "properties": {"name": {"type": "string"}}, "required": ["name"]}
    return {"TemplateName": name, "Schema": json.dumps(schema), "Template": text}


def preview_json(name: str, value: str) -> Json:
    """Return the policy that a template makes for a name."""
    text = Identity(_template(name), value).policy.text
    digest = blake2b(text.encode(), digest_size=16).hexdigest()
    synthetic = f"synthetic-policy-{digest}"
    return {"ID": digest, "Name": synthetic, "Description": f"{name} {value}", "Rules": text}


def _template(name: str) -> str:
    kind = TEMPLATES.get(name)
    if kind is None:
        raise HttpError(400, f"no template {name!r}; there are: {', '.join(TEMPLATES)}")
    return kind


def seconds_of(text: str) -> float:
    """Parse an RFC 3339 time into seconds since the epoch, or raise `ValueError`."""
    time = datetime.fromisoformat(text)
    if time.tzinfo is None:
        raise ValueError(f"{text!r} has no time zone")
    return time.timestamp()


def _time(seconds: float) -> str:
    return datetime.fromtimestamp(seconds, UTC).isoformat().replace("+00:00", "Z")
