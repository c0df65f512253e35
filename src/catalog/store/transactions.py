"""Transactions: steps that are carried out one after the other, all of them or none.

Each step sees the effects of earlier ones. After a failure the remaining steps are tried as well,
so that the caller learns of all problems. Then the tables undo everything.
"""

from __future__ import annotations

from typing import Final, assert_never

from catalog.features.kv.values import KeyValue
from catalog.state.refusals import conflict, unknown_check, unknown_node, unknown_service
from catalog.state.tables import Tables
from catalog.unchecked import replaced
from catalog.values.commands import (
    Acquire,
    ExpectAbsent,
    Expectation,
    ExpectHolder,
    ExpectIndex,
    Operation,
    PutKey,
    ReadCheck,
    Reading,
    ReadKey,
    ReadNode,
    ReadService,
    ReadTree,
    RegisterCheck,
    RegisterNode,
    RegisterService,
    Release,
    Transaction,
)
from catalog.values.results import Applied, Reason, Refusal, Value

READ_BYTES_MAX: Final = 4 * 1024 * 1024  # part of the replicated behaviour: it must not change
"""Size of all keys and values that a transaction reads. The last read may exceed it, the next one
fails: so the cost of a transaction does not grow with the number of its reads."""


def transact(tables: Tables, transaction: Transaction, index: int, stamp: int) -> Applied:
    """Carry out a transaction, or nothing of it."""
    parts, size = [], 0
    for step in transaction.steps:
        values: tuple[Value, ...] = ()
        if isinstance(step, Operation):
            refused = tables.operate(step, index, stamp)
            if refused is None:
                values = outcome(tables, step)
        elif isinstance(step, Expectation):
            refused, values = _expect(tables, step)
        elif size > READ_BYTES_MAX:
            refused = Refusal.TOO_LARGE, f"a transaction returns at most {READ_BYTES_MAX} bytes"
        else:
            refused, values = _read(tables, step)
            size += sum(len(one.key) + len(one.value) for one in values if type(one) is KeyValue)
        parts.append(Applied(index, values=values) if refused is None else Applied(index, *refused))
    failed = next((number for number, part in enumerate(parts, 1) if not part.ok), None)
    if failed is None:
        return Applied(index, parts=tuple(parts))
    tables.rollback()
    first = parts[failed - 1]
    return Applied(
        index,
        first.refusal,
        f"step {failed} of {len(parts)}: {first.detail}; nothing of the transaction was done",
        tuple(replaced(part, values=()) for part in parts),
    )


def outcome(tables: Tables, operation: Operation) -> tuple[Value, ...]:
    """Return the value that a successful command wrote, without the part that the caller sent."""
    found: Value | None = None
    match operation:
        case PutKey(key) | Acquire(key) | Release(key):
            entry = tables.keys.get(key)
            found = None if entry is None else replaced(entry, value=b"")
        case RegisterNode(node):
            found = tables.services.bare_node(node.name)
        case RegisterService(node_name, service):
            found = tables.services.instance(node_name, service.id)
        case RegisterCheck(node_name, check):
            found = tables.services.check(node_name, check.id)
        case _:
            pass  # it has no result
    return () if found is None else (found,)


def _read(tables: Tables, reading: Reading) -> tuple[Reason | None, tuple[Value, ...]]:
    """Return the reason why a step cannot read its value, or the value."""
    missing: Reason
    found: Value | None
    match reading:
        case ReadKey(key, required):
            found = tables.keys.get(key)
            if found is None and not required:
                return None, ()
            missing = Refusal.UNKNOWN_KEY, f"key {key!r} does not exist"
        case ReadTree(prefix):
            return None, tables.keys.items(prefix)
        case ReadNode(node):
            found, missing = tables.services.bare_node(node), unknown_node(node)
        case ReadService(node, service_id):
            found = tables.services.instance(node, service_id)
            missing = unknown_service(service_id, node)
        case ReadCheck(node, check_id):
            found = tables.services.check(node, check_id)
            missing = unknown_check(check_id, node)
        case _:
            assert_never(reading)
    return (missing, ()) if found is None else (None, (found,))


def _expect(tables: Tables, expectation: Expectation) -> tuple[Reason | None, tuple[Value, ...]]:
    """Return why an expectation is not met, or the key that it is about, without its value."""
    key = expectation.key
    entry = tables.keys.get(key)
    match expectation:
        case ExpectIndex(_, index):
            refused = conflict(index, entry, "key %r", key)
        case ExpectHolder(_, session):
            held = entry is not None and entry.session == session
            text = f"key {key!r} is not held by session {session!r}"
            refused = None if held else (Refusal.NOT_HOLDER, text)
        case ExpectAbsent():
            refused = None if entry is None else (Refusal.CONFLICT, f"key {key!r} exists")
        case _:
            assert_never(expectation)
    return refused, () if entry is None else (replaced(entry, value=b""),)
