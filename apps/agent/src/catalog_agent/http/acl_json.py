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


def token_json(one: Token, names: dict[str, str]) -> Json:
    """Return a token; `names` maps policy and role IDs to names."""
    body = {
        "AccessorID": one.accessor,
        "SecretID": one.secret,
        "Description": one.description,
        **_links("Policies", one.policies, names),
        **_links("Roles", one.roles, names),
        **_identities(one.identities),
        "Local": one.local,
    }
    if one.expires is not None:
        body["ExpirationTime"] = _time(one.expires)
    return _with_stored_fields(body, one) | {"CreateTime": _time(one.created)}


def role_json(one: AccessRole, names: dict[str, str]) -> Json:
    """Return a role; `names` maps policy IDs to names."""
    body = {
        "ID": one.id,
        "Name": one.name,
        "Description": one.description,
        **_links("Policies", one.policies, names),
        **_identities(one.identities),
    }
    return _with_stored_fields(body, one)


def policy_json(one: Policy, *, rules: bool = True) -> Json:
    """Return a policy, with or without its rules."""
    body: Json = {"ID": one.id, "Name": one.name, "Description": one.description}
    body["Rules"] = one.text
    if one.datacenters:
        body["Datacenters"] = list(one.datacenters)
    return {
        name: value
        for name, value in _with_stored_fields(body, one).items()
        if rules or name != "Rules"
    }


def replication_json(status: ReplicationStatus) -> Json:
    """Return the state of replication. Policies, roles and tokens are copied together."""
    success, error = (
        NEVER if one is None else _time(one) for one in (status.last_success, status.last_error)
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


def _with_stored_fields(body: Json, one: Token | AccessRole | Policy) -> Json:
    """Return a body with what the registry adds."""
    digest = blake2b(json.dumps(body, sort_keys=True).encode(), digest_size=32).digest()
    return body | {
        "Hash": base64.b64encode(digest).decode(),
        "CreateIndex": one.create_index,
        "ModifyIndex": one.modify_index,
    }


def _links(field: str, ids: tuple[str, ...], names: dict[str, str]) -> Json:
    links = [{"ID": one, "Name": names[one]} for one in ids if one in names]
    return {field: links} if links else {}


def _identities(identities: tuple[Identity, ...]) -> Json:
    body: Json = {}
    for one in identities:
        places = {"Datacenters": list(one.datacenters)} if one.datacenters else {}
        if one.templated:
            entry = {
                "TemplateName": f"builtin/{one.kind}",
                "TemplateVariables": {"name": one.name},
                **places,
            }
            body.setdefault("TemplatedPolicies", []).append(entry)
        elif one.kind == "service":
            body.setdefault("ServiceIdentities", []).append({"ServiceName": one.name, **places})
        else:
            entry = {"NodeName": one.name, "Datacenter": "".join(one.datacenters)}
            body.setdefault("NodeIdentities", []).append(entry)
    return body


def links_of(fields: Fields, name: str) -> tuple[str, ...]:
    """Return the IDs or names in a list of links."""
    return tuple(one.text("ID") or one.text("Name") for one in fields.objects(name))


def identities_of(fields: Fields) -> tuple[Identity, ...]:
    """Return the identities in the body of a token or role."""
    services = (
        Identity("service", one.text("ServiceName"), one.texts("Datacenters"))
        for one in fields.objects("ServiceIdentities")
    )
    nodes = (
        Identity("node", one.text("NodeName"), (one.text("Datacenter"),))
        for one in fields.objects("NodeIdentities")
    )
    templated = (
        Identity(
            _template(one.text("TemplateName")),
            one.object("TemplateVariables").text("Name"),
            one.texts("Datacenters"),
            templated=True,
        )
        for one in fields.objects("TemplatedPolicies")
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
