"""Descriptions of changes for the history: what happened to an instance or a node, and why."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from catalog import Instance, Service, Status
from catalog.lowlevel import SEVERITY, Probe
from catalog.parts import GOSSIP_CHECK, CheckState, NodeView
from catalog_agent.features.history.values import shorten

NO_ANSWER = "its agent does not answer probes"


class Description(NamedTuple):
    """Fields of `HistoryEvent`."""

    text: str
    cause: str = ""
    status: Status | None = None
    check: str = ""


def explain(state: CheckState, node: str, service: Service | None = None) -> str:
    """Return the reason for a check's status, such as "HTTP check failed 3 times: refused"."""
    passes = state.status is Status.PASSING
    if state.id == GOSSIP_CHECK:
        return f"node {node} is alive" if passes else f"node {node} failed"
    if state.kind == "maintenance":
        return shorten(f"maintenance: {state.notes}")
    name = f"{state.kind.upper()} check" if state.kind else f"check {state.name!r}"
    if state.status is not Status.CRITICAL:
        verb = "passed" if passes else "warns"
    elif state.create_index == state.modify_index and not state.output:
        verb = "has no result yet"
    else:
        check = None if service is None else service.named_checks().get(state.id)
        times = check.failures_before_critical if isinstance(check, Probe) else 1
        verb = f"failed {times} times" if times > 1 else "failed"
    return shorten(f"{name} {verb}: {state.output}" if state.output else f"{name} {verb}")


def why_failing(instance: Instance) -> str:
    """Return the reason why an instance is not passing; empty if it is."""
    if instance.status is Status.PASSING:
        return ""
    state = max(instance.all_checks, key=lambda state: SEVERITY[state.status])
    return explain(state, instance.node.name, instance.service)


def describe_instance(before: Instance | None, after: Instance | None) -> Iterator[Description]:
    """Describe the changes of an instance in one log entry."""
    if after is None:
        assert before is not None, "something has changed"
        cause = why_failing(before)
        status = before.status if cause else None
        yield Description(f"{before.service.id} deregistered", cause, status)
        return
    name = after.service.id
    if before is None:
        yield Description(f"{name} registered", why_failing(after))
        return
    if before.service.terminating != after.service.terminating:
        yield Description(f"{name} {'is' if after.service.terminating else 'stopped'} draining")
    elif before.service != after.service or before.address != after.address:
        yield Description(f"{name} has a new definition")
    checks = _changed_checks(before.all_checks, after.all_checks, after.node.name, after.service)
    for check, cause in checks:
        status = after.status
        yield Description(f"{name} is {status.value}", cause, status, check)


def describe_node(name: str, before: NodeView | None, after: NodeView | None) -> list[Description]:
    """Describe the changes of a node in one log entry."""
    if after is None:
        cause = NO_ANSWER if has_failed(before) else ""
        return [] if before is None else [Description(f"{name} left the catalog", cause)]
    if before is None:
        role = "an external node" if after.health is None else f"a {after.node.role.value}"
        return [Description(f"{name} joined as {role}")]
    statuses = {state.id: state.status for state in after.checks}
    found = [
        Description(f"a check of node {name} changed", cause, statuses.get(check), check)
        for check, cause in _changed_checks(before.checks, after.checks, name, None)
    ]
    if has_failed(after) and not has_failed(before):
        found.append(Description(f"{name} failed", NO_ANSWER, Status.CRITICAL, GOSSIP_CHECK))
    elif has_failed(before) and not has_failed(after):
        found.append(Description(f"{name} is alive again", "", Status.PASSING, GOSSIP_CHECK))
    return found


def has_failed(view: NodeView | None) -> bool:
    """Return whether the catalog has a node as failed."""
    return view is not None and view.health is not None and view.health.status is Status.CRITICAL


def _changed_checks(
    before: Iterable[CheckState], after: Iterable[CheckState], node: str, service: Service | None
) -> Iterator[tuple[str, str]]:
    """Yield ID and explanation of each check with a new status, or with its first failure."""
    known = {state.id: state for state in before}
    for state in after:
        old = known.pop(state.id, None)
        changed = state.status is not (Status.PASSING if old is None else old.status)
        explained = old is not None and state.output and not old.output
        if changed or (explained and state.status is not Status.PASSING):
            yield state.id, explain(state, node, service)
    for state in known.values():
        if state.status is not Status.PASSING:
            yield state.id, shorten(f"check {state.name!r} was removed")
