"""Expiry of sessions, with a leader that applies at once what is proposed."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
import trio

from catalog.features.services.commands import RegisterNode
from catalog.features.services.values import Node
from catalog.features.sessions.expiry import Expiry
from catalog.features.sessions.table import CreateSession
from catalog.features.sessions.values import Session
from tests.catalog.stores import Registry


@pytest.fixture
def registry() -> Registry:
    """An empty registry that wakes its readers."""
    return Registry()


@pytest.fixture
def replica(registry, write) -> SimpleNamespace:
    """The replica of a server that leads all the time."""

    async def propose(command):
        await trio.lowlevel.checkpoint()
        return write(registry, command)[0]

    async def wait_role_change(_seen=None):
        await trio.sleep_forever()

    server = SimpleNamespace(is_leader=True, term=1, wait_role_change=wait_role_change)
    return SimpleNamespace(
        server=server, store=registry, propose=propose, barrier=trio.lowlevel.checkpoint
    )


async def test_sessions_that_come_one_right_after_the_other_all_expire(
    registry, replica, write, nursery, autojump_clock
):
    """This includes a session that is created while the leader scans for new ones."""
    nursery.start_soon(Expiry(replica).run)
    await trio.sleep(1)
    write(registry, RegisterNode(Node("n", "h")))
    for name in ("first", "second"):
        write(registry, CreateSession(Session(name, "n", ttl=10.0, node_checks=())))
        await trio.sleep(0.05)
    assert 2 == len(registry.sessions())

    await trio.sleep(21)

    assert () == registry.sessions()
    nursery.cancel_scope.cancel()
