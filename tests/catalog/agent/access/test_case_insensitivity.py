"""A name that differs only in case gives no access to another's node or check.

Permissions are checked before a command is applied. So a sender must not be able to own a name when
it is checked, and remove it in time for the command to reach another spelling.
"""

from __future__ import annotations

from contextlib import suppress

import pytest

from catalog import Denied
from catalog._registry.services.checks import Status, TtlCheck
from catalog._registry.services.part import Services
from catalog._registry.services.values import CheckState, Node, Service
from catalog._registry.steps import (
    DeregisterCheck,
    DeregisterNode,
    DeregisterService,
    RegisterCheck,
    RegisterNode,
    RegisterService,
)
from catalog.errors import Refused

RULES = {"node": {"vault": {"policy": "write"}}, "service": {"mine": {"policy": "write"}}}
DOWN = CheckState("UP", Status.CRITICAL)
OWN_CHECK = Service("mine", checks=[TtlCheck(10, id="UP")])


@pytest.mark.parametrize("has_agent", [False, True])
@pytest.mark.parametrize(
    ("own", "steps"),
    [
        (RegisterNode(Node("vault", "", id="2")), [DeregisterNode("vault")] * 2),
        (
            RegisterService("Vault", OWN_CHECK),
            [DeregisterService("Vault", "mine"), RegisterCheck("Vault", DOWN)],
        ),
        (RegisterService("Vault", OWN_CHECK), [DeregisterCheck("Vault", "UP")] * 2),
    ],
)
async def test_removing_a_name_gives_no_access_to_a_case_variant(
    agent, make_token, own, steps, has_agent
):
    """The sender first registers the other spelling as its own."""
    root = agent.with_token("root")
    sender = agent.with_token(await make_token(agent, RULES))
    theirs = [
        RegisterNode(Node("Vault", "", id="1")),
        RegisterService("Vault", Service("db")),
        RegisterCheck("Vault", CheckState("up", Status.PASSING), "db"),
    ]
    await root.transact(theirs)
    if has_agent:
        await root.do(Services.set_node_health, "Vault", Status.PASSING)

    for some in ([own], steps):
        with suppress(Denied, Refused):
            await sender.transact(some)

    view = (await root.read(Services.node, "Vault")).value
    assert [Status.PASSING] == [check.status for check in view.instances[0].checks]
