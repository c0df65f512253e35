"""Short ways to write to the part `Services` of a `Store`, and to read it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from attrs import define

import quorum
from catalog._registry.services.part import Services
from catalog._registry.services.values import Instance
from catalog._registry.standard import Registry
from catalog.errors import Refused
from tests.catalog.stores import Store


@define
class Scripted(Registry):
    """A registry with a command that makes several calls. It is never logged."""

    def run(self, steps: Callable[[Any], object], *, fails: bool = False) -> None:
        @quorum.command
        def command(registry: Any) -> None:
            steps(registry)
            if fails:
                raise Refused("the last step fails")

        command(self)


def together(store: Store, steps: Callable[[Any], object]) -> None:
    """Make calls of the registry within one command."""
    store.do(Scripted.run, steps)


def undone(store: Store, steps: Callable[[Any], object]) -> None:
    """Make calls of the registry within one command, which then fails."""
    with pytest.raises(Refused, match="the last step fails"):
        store.do(Scripted.run, steps, fails=True)


def refusal(store: Store, command: Callable[..., Any], *args: Any, **kwargs: Any) -> str | None:
    """Apply a command, and return the code of its refusal."""
    try:
        store.do(command, *args, **kwargs)
    except Refused as error:
        return error.code
    return None


def instances(store: Store, name: str) -> tuple[Instance, ...]:
    """Return all instances of a service."""
    return store.read(Services.lookup, name).value.instances


def node_names(store: Store) -> list[str]:
    """Return the names of all nodes."""
    return [view.node.name for view in store.read(Services.nodes).value]
