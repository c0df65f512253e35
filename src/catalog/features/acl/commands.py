"""The permissions that the commands of the catalog need.

A token with write access to a node may also remove what is registered on it: so a service can be
removed after its own token has ended.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, assert_never

from catalog.features.queries.values import PreparedQuery
from catalog.rpc.needs import READ, WRITE, Need
from catalog.values.commands import (
    Acquire,
    CreateSession,
    DeleteKey,
    DeleteQuery,
    DeregisterCheck,
    DeregisterNode,
    DeregisterService,
    DestroySession,
    Expectation,
    Operation,
    PutKey,
    RegisterCheck,
    RegisterNode,
    RegisterService,
    Release,
    SetAutopilotConfig,
    SetCheck,
    SetCoordinates,
    SetNodeHealth,
    SetQuery,
    Step,
)


def needs_of_steps(steps: Iterable[Step], facts: Any) -> Iterator[tuple[Need, ...]]:
    """Yield the permissions for each step; it may refer to a service that an earlier one adds."""
    services: dict[tuple[str, str], str] = {}
    checks: dict[tuple[str, str], str] = {}
    for step in steps:
        name = None
        match step:
            case RegisterService(node, service) if facts.service(node, service.id) is None:
                services[node, service.id] = service.name
                checks |= {(node, check_id): service.name for check_id in service.named_checks()}
            case RegisterCheck(node, check, service_id) if facts.check(node, check.id) is None:
                name = services.get((node, service_id))
            case SetCheck(node, check_id) if facts.check(node, check_id) is None:
                name = checks.get((node, check_id))
        yield (Need("service", WRITE, name),) if name else tuple(needs_of_step(step, facts))


def needs_of_step(operation: Step, facts: Any) -> Iterable[Need]:
    """Return the permissions for an operation, or for a step of a transaction.

    Steps that read need none: what the caller may not read is removed from the result.
    """
    if not isinstance(operation, Operation):
        return (Need("key", READ, operation.key),) if isinstance(operation, Expectation) else ()
    match operation:
        case PutKey(key) | Acquire(key) | Release(key):
            return (Need("key", WRITE, key),)
        case DeleteKey(key):
            return (Need("key", WRITE, key, below=operation.recurse),)
        case RegisterService(node, service):
            before = facts.service(node, service.id)
            names = dict.fromkeys((service.name, before or service.name))
            return [Need("service", WRITE, name) for name in names]
        case DeregisterService(node, service_id):
            return of_service(node, facts.service(node, service_id), remove=True)
        case RegisterCheck(node, check, service_id):
            before = facts.check(node, check.id)
            owner = facts.service(node, service_id) if service_id else ""
            return [
                *of_service(node, owner),
                *(() if before in (None, owner) else of_service(node, before)),
            ]
        case SetCheck(node, check_id):
            return of_service(node, facts.check(node, check_id))
        case DeregisterCheck(node, check_id):
            return of_service(node, facts.check(node, check_id), remove=True)
        case RegisterNode(node):
            known = facts.describe(node.name)
            stays = known is not None and (known == node or not operation.update)
            return () if stays else (Need("node", WRITE, node.name),)
        case DeregisterNode(node) | SetNodeHealth(node):
            return (Need("node", WRITE, node),)
        case SetCoordinates(coordinates):
            return [Need("node", WRITE, one.node) for one in coordinates]
        case CreateSession(session):
            return (Need("session", WRITE, session.node),)
        case DestroySession(session_id):
            session_node = facts.session(session_id)
            return () if session_node is None else (Need("session", WRITE, session_node),)
        case SetQuery(query):
            # Without any permission, anonymous callers could fill the registry with queries.
            own = _of_query(query) or (Need("service", READ, query.service.service),)
            return (*own, *_of_query(facts.query(query.id)))
        case DeleteQuery(query_id):
            return _of_query(facts.query(query_id))
        case SetAutopilotConfig():
            return (Need("operator", WRITE),)
        case _:
            assert_never(operation)


def _of_query(query: PreparedQuery | None) -> Iterable[Need]:
    """Return the need to change a query; without a name, knowing its ID is enough."""
    if query is None or not (query.name or query.is_template):
        return ()
    return (Need("query", WRITE, query.name),)


def of_service(node: str, name: str | None, *, remove: bool = False) -> tuple[Need, ...]:
    """Return the need to change a service, or a check of it.

    Args:
        node: where it is registered.
        name: that of the service; empty: the node itself; `None`: it is unknown, so that only the
            node's permission counts.
        remove: true if the permission for the node is enough.

    """
    on_node = Need("node", WRITE, node)
    if not name:
        return (on_node,)
    return (Need("service", WRITE, name, instead=on_node if remove else None),)
