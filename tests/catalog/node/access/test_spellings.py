"""A name that differs only in case gives no access to another's node or check.

Permissions are checked before a command is applied. So a sender must not be able to own a name when
it is checked, and remove it in time for the command to reach another spelling.
"""

from __future__ import annotations

from contextlib import suppress

import pytest

from catalog import PermissionDenied
from catalog.extend import Write
from catalog.registry.services.checks import Status, TtlCheck
from catalog.features.services.commands import (
    DeregisterCheck,
    DeregisterNode,
    DeregisterService,
    RegisterCheck,
    RegisterNode,
    RegisterService,
    SetCheck,
    SetNodeHealth,
)
from catalog.features.services.queries import GetNode
from catalog.registry.services.values import CheckState, Node, Service
from catalog.registry.transactions import Transaction

RULES = {"node": {"vault": {"policy": "write"}}, "service": {"mine": {"policy": "write"}}}
OWN_CHECK = Service("mine", checks=[TtlCheck(10, id="UP")])


@pytest.mark.parametrize("has_agent", [False, True])
@pytest.mark.parametrize(
    ("own", "steps"),
    [
        (RegisterNode(Node("vault", "", id="2")), [DeregisterNode("vault")] * 2),
        (
            RegisterService("Vault", OWN_CHECK),
            [DeregisterService("Vault", "mine"), SetCheck("Vault", "UP", Status.CRITICAL)],
        ),
        (RegisterService("Vault", OWN_CHECK), [DeregisterCheck("Vault", "UP")] * 2),
    ],
)
async def test_removing_an_own_name_does_not_uncover_that_of_another(
    agent, make_token, own, steps, has_agent
):
    """The sender first registers the other spelling as its own."""
    root = agent.with_token("root")
    sender = agent.with_token(await make_token(agent, RULES))
    theirs = [
        RegisterNode(Node("Vault", "", id="1")),
        RegisterService("Vault", Service("db")),
        RegisterCheck("Vault", CheckState("up", Status.PASSING), "db"),
        *[SetNodeHealth("Vault", Status.PASSING)] * has_agent,
    ]
    assert (await root.ask(Write(Transaction(theirs)))).ok

    for command in (own, Transaction(steps)):
        with suppress(PermissionDenied):
            await sender.ask(Write(command))

    view = (await root.ask(GetNode("Vault"))).value
    assert [Status.PASSING] == [one.status for one in view.instances[0].checks]
