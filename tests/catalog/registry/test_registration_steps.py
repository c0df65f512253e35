"""A service and its checks are written once, with the same result as separate steps."""

from __future__ import annotations

from random import Random

import pytest
from attrs import Factory, define

import quorum
from catalog import Node, Refused, Registry, Service, Status, TtlCheck
from catalog._registry.transactions import expanded
from catalog.parts import (
    CheckState,
    DeregisterService,
    RegisterCheck,
    RegisterNode,
    RegisterService,
    Services,
    Step,
    Transactions,
)
from tests.catalog.stores import Store

STEPS = (
    RegisterNode(Node("n", "10.0.0.1")),
    RegisterService("n", Service("web")),
    RegisterCheck("n", CheckState("a", Status.PASSING), "web"),
    RegisterCheck("n", CheckState("b", Status.CRITICAL), "web"),
)


@define
class Counting(Registry):
    writes: int = 0

    def _on_instance_changed(self, _old: object, _new: object) -> None:
        self.writes += 1


@pytest.mark.parametrize("options", [{"values": False}, {"compact": True}], ids=str)
def test_a_registration_is_one_write(options):
    store = Store(Counting())
    assert store.do(Transactions.apply, STEPS, **options).ok
    assert store.state.writes == 1


def test_an_overridden_command_still_runs():
    """The combined write does not bypass the rules of a subclass."""

    @define(slots=False)
    class Strict(Services):
        @quorum.command
        def register_check(self, node, check, service_id="", *, cas=None):
            raise Refused(f"no checks: {node} {check} {service_id} {cas}", "strict")

    @define
    class Own(Registry):
        services: Strict = Factory(Strict)

    assert Store(Own()).do(Transactions.apply, STEPS, values=False).code == "strict"


def draw_steps(random: Random) -> list[Step]:
    """Draw a registration whose names often collide with others, or differ only in case."""
    pick = random.choice
    node, name = pick("nnNm"), pick("aAbcd")
    if random.random() < 0.3:
        others: list[Step] = [DeregisterService(node, name), RegisterNode(Node(node, pick("xy")))]
        return [pick(others)]
    service = Service(name, port=pick([1, 2]), checks=pick([[], [], [TtlCheck(9, id=name)]]))
    cas = [None] * 12 + [0, 3]
    steps: list[Step] = [RegisterService(node, service, cas=pick(cas), keep_checks=name < "c")]
    for _ in range(random.randrange(3)):
        check_id = pick([name, name.upper(), f"{name}2", "shared"])
        check = CheckState(check_id, pick(list(Status)), pick(["", "long" * 2000]))
        steps.append(RegisterCheck(node, check, pick([name] * 5 + [""]), cas=pick(cas)))
    return steps


@pytest.mark.parametrize("seed", range(10))
def test_combined_steps_are_equivalent_to_single_ones(seed):
    """The outcomes are compared by `repr`, because `==` ignores most indexes."""
    random = Random(seed)
    single, compact, quiet = stores = Store(), Store(), Store()
    for store in stores:
        store.do(Services.register_node, Node("n", "x"))
        store.do(Services.register_agent, Node("m", "x"))
    for _ in range(15):
        steps = tuple(step for _ in range(random.randint(1, 3)) for step in draw_steps(random))
        expected = single.do(Transactions.apply, steps)
        outcome = compact.do(Transactions.apply, steps, compact=True)
        assert repr(expanded(outcome, steps) if outcome.ok else outcome) == repr(expected)
        assert quiet.do(Transactions.apply, steps, values=False).detail == expected.detail
        assert repr(compact.state) == repr(single.state)
        assert definitions(quiet) == definitions(single)


def definitions(store: Store) -> object:
    """Omit the indexes, which a single write keeps if the steps cancel each other out."""
    rows = store.state.services.instance_rows.values()
    return [(row.node, row.service, row.checks) for row in rows]
