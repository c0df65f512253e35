"""The refusals of commands, with texts that explain the situation and what to do."""

from __future__ import annotations

from typing import Any

from catalog.values.results import Reason, Refusal


def unknown_node(name: str) -> Reason:
    """Refuse a command for an unknown node."""
    return Refusal.UNKNOWN_NODE, (
        f"node {name!r} is not in the catalog; nothing changed: register the node first, or wait "
        f"until the leader has learned of it by gossip"
    )


def unknown_service(service_id: str, node: str) -> Reason:
    """Refuse a command for an unknown service."""
    return Refusal.UNKNOWN_SERVICE, (
        f"node {node!r} has no service {service_id!r}; nothing changed: register it first"
    )


def unknown_check(check_id: str, node: str) -> Reason:
    """Refuse a command for an unknown check."""
    return Refusal.UNKNOWN_CHECK, (
        f"neither node {node!r} nor a service on it has a check {check_id!r}; nothing changed: "
        f"register it first, alone or with its service"
    )


def unknown_session(session: str) -> Reason:
    """Refuse a command for an unknown session."""
    return Refusal.UNKNOWN_SESSION, (
        f"invalid session {session!r}: it does not exist, or has ended; nothing changed: create "
        f"another one"
    )


def critical_check(check_id: str, node: str) -> Reason:
    """Refuse a session that depends on a critical check."""
    return Refusal.CHECK_CRITICAL, (
        f"check {check_id!r} on node {node!r} is in critical state; no session was created: wait "
        f"until it passes, or create the session without it"
    )


def check_taken(check_id: str, node: str, owner: str) -> Reason:
    """Refuse a check whose ID is in use elsewhere on the node."""
    whose = f"service {owner!r}" if owner else "the node itself"
    return Refusal.CHECK_TAKEN, (
        f"check {check_id!r} on node {node!r} belongs to {whose}; nothing was registered: choose "
        f"another check id"
    )


def conflict(cas: int | None, old: Any, what: str, *names: str) -> Reason | None:
    """Refuse a command if the row `old` (`None`: absent) has another index than `cas` expects.

    `what` describes the row, with a `%r` for each of the names.
    """
    found = 0 if old is None else old.modify_index
    if cas is None or (cas == found and (cas or old is None)):  # built-in rows have the index 0
        return None
    is_at = "does not exist" if old is None else f"is at index {found}"
    return Refusal.CONFLICT, (
        f"{what % names} {is_at}, and {cas} was expected; nothing changed: read it again and "
        f"decide then"
    )
