"""Compare an agent's registrations with the catalog."""

from __future__ import annotations

from typing import Any

from catalog.features.local import difference as anti_entropy
from catalog.node.local.registrations import LocalState
from catalog.registry.services.values import NodeView
from catalog.store.command import Command

__all__ = ["difference"]


def difference(
    local: LocalState, view: NodeView | None, *, outputs: bool = True
) -> tuple[Command[Any], ...]:
    """Return the commands that make the catalog's view agree with the agent."""
    stored = anti_entropy.stored_of(view, local.node.role)
    keys = {*local.registrations, *(stored or ())}
    found = anti_entropy.difference(local, stored, keys, outputs=outputs)
    return tuple(operation for _, operation in found)
