"""Gossip encryption keys: `/v1/operator/keyring`. Responses contain only key fingerprints.

In Consul, a data centre and the WAN pool share their keys. Here each has its own keyring, and
`?wan` selects the one to change.
"""

from __future__ import annotations

import base64
import binascii
from contextlib import suppress
from typing import Any

from catalog import NoPath
from catalog.operator import KeyAction, KeysReport, Membership, Wan
from catalog_agent.http.bodies import read_fields
from catalog_agent.http.endpoint import HttpRequest
from catalog_agent.http.errors import HttpError
from catalog_agent.http.responses import Response


async def listing(call: HttpRequest) -> Response:
    """Return the number of agents that have each key, for the WAN pool and the data centre."""
    rings = []
    with suppress(HttpError, NoPath):  # the WAN pool has no keys, or does not exist
        rings.append(_keyring_json(call, await _call_keyring(call, wan=True), wan=True))
    rings.append(_keyring_json(call, await _call_keyring(call, wan=False), wan=False))
    return call.json(rings)


def _keyring_json(call: HttpRequest, report: KeysReport, *, wan: bool) -> dict[str, Any]:
    return {
        "WAN": wan,
        "Datacenter": call.datacenter,
        "Segment": "",
        "Keys": dict(report.keys),
        "PrimaryKeys": dict(report.primary),
        "NumNodes": report.members,
    }


async def install(call: HttpRequest) -> Response:
    """Add a key to the keyring of all agents."""
    return await _change(call, KeyAction.INSTALL)


async def use(call: HttpRequest) -> Response:
    """Make a key the primary one, with which all agents encrypt."""
    return await _change(call, KeyAction.USE)


async def remove(call: HttpRequest) -> Response:
    """Remove a key from the keyring of all agents."""
    return await _change(call, KeyAction.REMOVE)


async def _change(call: HttpRequest, action: KeyAction) -> Response:
    text = (await read_fields(call)).text("Key")
    try:
        key = base64.b64decode(text, validate=True)
    except (binascii.Error, ValueError) as error:
        raise HttpError(400, f"Key is not valid base64: {error}") from None
    await _call_keyring(call, action, key, wan=call.flag("wan"), force=call.flag("force"))
    return Response()


async def _call_keyring(
    call: HttpRequest,
    action: KeyAction = KeyAction.LIST,
    key: bytes = b"",
    *,
    wan: bool,
    force: bool = False,
) -> KeysReport:
    change_keys = Wan.change_keys if wan else Membership.change_keys
    try:
        return await call.catalog.call(change_keys, action, key, force=force)
    except ValueError as error:  # the agent has no keys, or not this one: 500 in Consul
        raise HttpError(500, str(error)) from None
