"""Transactions: `/v1/txn`. Up to 128 operations, applied atomically.

Errors name the operations that failed, as Consul does: an invalid operation does not hide the
errors of the others.
"""

from __future__ import annotations

import base64
import binascii
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Final

from catalog import Aborted, Instance, KeyValue, Outcome
from catalog.limits import STEPS_MAX, VALUE_BYTES_MAX
from catalog.lowlevel import Lookups
from catalog.parts import (
    LOCK_DELAYED,
    UNKNOWN_KEY,
    Acquire,
    DeleteKey,
    DeregisterCheck,
    DeregisterNode,
    DeregisterService,
    DestroySession,
    ExpectAbsent,
    ExpectHolder,
    ExpectIndex,
    NodeCheck,
    PutKey,
    ReadCheck,
    ReadKey,
    ReadNode,
    ReadService,
    ReadTree,
    RegisterCheck,
    RegisterNode,
    RegisterService,
    Release,
    Step,
)
from catalog_agent.http import field_names, to_json
from catalog_agent.http.bodies import Fields, read_list
from catalog_agent.http.endpoint import HttpRequest
from catalog_agent.http.errors import HttpError
from catalog_agent.http.from_json import check_state_of, node_of, service_of
from catalog_agent.http.responses import Response

READS: Final = (ReadKey, ReadTree)
NEVER: Final = ExpectIndex("invalid operation", 2**63)
"""Takes the place of an operation that is not valid: no key has this index, so the transaction
fails, and the errors of the other operations are found as well."""


async def commit(call: HttpRequest) -> Response:
    """Do all operations, or return the errors of those that failed."""
    operations = await read_list(call, "Operation")
    if len(operations) > STEPS_MAX:
        raise HttpError(
            413,
            f"Transaction contains too many operations ({len(operations)} > {STEPS_MAX})",
        )
    if not operations:
        return call.json({"Results": None, "Errors": None})
    _check_size(operations)
    names = await _names_by_id(call, operations)
    steps: list[Step] = []
    invalid: dict[int, str] = {}
    for at, operation in enumerate(operations):
        try:
            steps.append(_step(operation, call.datacenter, names))
        except (HttpError, ValueError, TypeError) as error:
            steps.append(NEVER)
            invalid[at] = str(error)
    try:
        outcome = await call.catalog.transact(steps)
    except Aborted as aborted:
        errors = _errors(steps, aborted.outcome, invalid)
        return call.json({"Results": None, "Errors": errors}, status=409)
    results = [
        result
        for step, part in zip(steps, outcome.parts, strict=True)
        for result in _results(step, part.values)
    ]
    return call.json({"Results": results, "Errors": None})


def _check_size(operations: tuple[Fields, ...]) -> None:
    """Refuse large values in the words by which OpenTofu and Vault know that they must be split."""
    size = 0
    for operation in operations:
        with suppress(HttpError):  # it becomes the error of this operation
            size += len(operation.object("KV").text("Value").rstrip("=")) * 3 // 4
    if size > VALUE_BYTES_MAX:
        raise HttpError(
            413,
            f"Value exceeds the limit: the values ({size} bytes together) are too large, max size: "
            f"{VALUE_BYTES_MAX} bytes",
        )


def _errors(steps: list[Step], outcome: Outcome, invalid: Mapping[int, str]) -> list[to_json.Json]:
    found = []
    delayed = any(part.code == LOCK_DELAYED for part in outcome.parts)
    for at, part in enumerate(outcome.parts):
        # Consul looks at lock delays first, and then tries no operation.
        if part.ok or (delayed and part.code != LOCK_DELAYED and at not in invalid):
            continue
        step = steps[at]
        text = invalid.get(at, part.detail)
        if part.code == UNKNOWN_KEY and isinstance(step, ReadKey):
            text = f'key "{step.key}" doesn\'t exist'  # Consul's words
        found.append({"OpIndex": at, "What": text})
    return found


def _results(step: Step, values: tuple[Any, ...]) -> list[to_json.Json]:
    """Return the results of one operation; Consul has none for those that delete something."""
    if isinstance(step, ReadKey) and not step.required and not values:
        return [{"KV": to_json.key_value(KeyValue(step.key, b""))}]
    return [_result(value, with_value=isinstance(step, READS)) for value in values]


def _result(value: Any, *, with_value: bool) -> to_json.Json:
    match value:
        case KeyValue():
            return {"KV": to_json.key_value(value, value=with_value)}
        case Instance():
            return {"Service": to_json.node_service(value)}
        case NodeCheck():
            found = to_json.node_check(value)
            return {"Check": found | {"ServiceTags": found["ServiceTags"] or None}}
        case _:
            return {"Node": to_json.node(value.node, agent=value.health is not None)}


async def _names_by_id(call: HttpRequest, operations: tuple[Fields, ...]) -> dict[str, str]:
    """Return the names of nodes by ID, if an operation names a node by its ID alone."""
    inner = [
        operation.object("Node").object("Node") for operation in operations if "Node" in operation
    ]
    if all(node.text("Node") or not node.text("ID") for node in inner):
        return {}
    views = (await call.catalog.call(Lookups.nodes, instances=False)).value
    return {view.node.id: view.node.name for view in views if view.node.id}


def _step(operation: Fields, datacenter: str, names: Mapping[str, str]) -> Step:
    """Return an operation as a step of a transaction.

    Raises:
        HttpError: the operation is not valid.
        ValueError: the value of a field is not valid.

    """
    readers = KINDS | {"Node": partial(_node_step, datacenter=datacenter, names=names)}
    for kind, read in readers.items():
        if kind in operation:
            fields = operation.object(kind)
            verb = fields.text("Verb")
            step = read(verb, fields)
            if step is None:
                raise HttpError(400, f"unknown {kind} verb {verb[:40]!r}")
            return step
    raise HttpError(400, f"one of {', '.join(readers)} must be given")


def _kv_step(verb: str, fields: Fields) -> Step | None:
    key = fields.text("Key")
    flags = fields.number("Flags")
    match verb:
        case "set":
            return PutKey(key, _value(fields), flags=flags)
        case "cas":
            return PutKey(key, _value(fields), flags=flags, cas=fields.number("Index"))
        case "lock":
            return Acquire(key, _value(fields), _session_of(fields), flags=flags)
        case "unlock":
            return Release(key, _value(fields), _session_of(fields), flags=flags)
        case "get":
            return ReadKey(key)
        case "get-or-empty":
            return ReadKey(key, required=False)
        case "get-tree":
            return ReadTree(key)
        case "check-index":
            if not fields.number("Index"):  # to `ExpectIndex`, 0 would mean that it is absent
                raise HttpError(400, f"failed to check index: key {key!r} does not have index 0")
            return ExpectIndex(key, fields.number("Index"))
        case "check-session":
            return ExpectHolder(key, _session_of(fields))
        case "check-not-exists":
            return ExpectAbsent(key)
        case "delete":
            return DeleteKey(key)
        case "delete-tree":
            return DeleteKey(key, recurse=True)
        case "delete-cas":
            return DeleteKey(key, cas=fields.number("Index"))
        case _:
            return None


def _session_of(fields: Fields) -> str:
    session = fields.text("Session")
    if not session:
        raise HttpError(400, "missing session")
    return session


def _value(fields: Fields) -> bytes:
    try:
        return base64.b64decode(fields.text("Value"), validate=True)
    except (binascii.Error, ValueError) as error:
        raise HttpError(400, f"Value is not valid base64: {error}") from None


def _node_step(
    verb: str, fields: Fields, *, datacenter: str, names: Mapping[str, str]
) -> Step | None:
    inner = fields.object("Node")
    inner.only(field_names.NODE)
    name = inner.text("Node")
    node_id = inner.text("ID")
    if not name:
        if node_id not in names:
            raise HttpError(400, f"node with ID {node_id!r} doesn't exist")
        name = names[node_id]
    index = inner.number("ModifyIndex")
    match verb:
        case "get":
            return ReadNode(name)
        case "set":
            return RegisterNode(node_of(inner, name, datacenter=datacenter), keep_identity=True)
        case "cas":
            node = node_of(inner, name, datacenter=datacenter)
            return RegisterNode(node, cas=index, keep_identity=True)
        case "delete":
            return DeregisterNode(name)
        case "delete-cas":
            return DeregisterNode(name, cas=index)
        case _:
            return None


def _service_step(verb: str, fields: Fields) -> Step | None:
    node = fields.text("Node")
    inner = fields.object("Service")
    service_id = inner.text("ID") or inner.text("Service")
    index = inner.number("ModifyIndex")
    match verb:
        case "get":
            return ReadService(node, service_id)
        case "set":
            return RegisterService(node, service_of(inner), keep_checks=True)
        case "cas":
            return RegisterService(node, service_of(inner), cas=index, keep_checks=True)
        case "delete":
            return DeregisterService(node, service_id)
        case "delete-cas":
            return DeregisterService(node, service_id, cas=index)
        case _:
            return None


def _check_step(verb: str, fields: Fields) -> Step | None:
    inner = fields.object("Check")
    node = inner.text("Node")
    check_id = inner.text("CheckID")
    index = inner.number("ModifyIndex")
    match verb:
        case "get":
            return ReadCheck(node, check_id)
        case "set":
            return RegisterCheck(node, check_state_of(inner, node), inner.text("ServiceID"))
        case "cas":
            state = check_state_of(inner, node)
            return RegisterCheck(node, state, inner.text("ServiceID"), cas=index)
        case "delete":
            return DeregisterCheck(node, check_id)
        case "delete-cas":
            return DeregisterCheck(node, check_id, cas=index)
        case _:
            return None


def _session_step(verb: str, fields: Fields) -> Step | None:
    return DestroySession(fields.object("Session").text("ID")) if verb == "delete" else None


KINDS: Final[dict[str, Callable[[str, Fields], Step | None]]] = {
    "KV": _kv_step,
    "Service": _service_step,
    "Check": _check_step,
    "Session": _session_step,
}
