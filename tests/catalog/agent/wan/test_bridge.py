"""Tests of the bridge from the LAN pool to the WAN pool."""

from __future__ import annotations

from catalog._agent.wan.pool import PoolChanges, plan_pool_changes
from catalog._agent.wan.view import WanMember
from catalog._cluster.agent_info import MemberHealth, Role
from catalog._cluster.metadata import AgentMetadata, KnownAgent

ALIVE, SUSPECT = MemberHealth.ALIVE, MemberHealth.SUSPECT
FAILED, LEFT = MemberHealth.FAILED, MemberHealth.LEFT


def neighbour(name="s", health=ALIVE, *, role=Role.SERVER, wan="10.0.0.1:8302") -> KnownAgent:
    """An agent of this data centre."""
    return KnownAgent(name, ("127.0.0.1", 8300), health, AgentMetadata(role, "a", wan=wan))


def pool(**healths) -> dict[str, WanMember]:
    """The servers of data centre a that the pool has."""
    return {
        f"{name}.a": WanMember(f"{name}.a", "a", ("10.0.0.1", 8302), health, None)
        for name, health in healths.items()
    }


def test_missing_servers_are_joined_to_the_wan_pool():
    """Existing members, client agents and servers without `bind_wan` are skipped."""
    to_join = PoolChanges(to_join=(("10.0.0.1", 8302),))

    assert to_join == plan_pool_changes([neighbour()], {})
    assert to_join == plan_pool_changes([neighbour()], pool(s=FAILED))
    assert to_join == plan_pool_changes([neighbour()], pool(s=LEFT))
    assert PoolChanges() == plan_pool_changes([neighbour()], pool(s=ALIVE))
    assert PoolChanges() == plan_pool_changes([neighbour()], pool(s=SUSPECT))
    assert PoolChanges() == plan_pool_changes([neighbour(role=Role.CLIENT)], {})
    assert PoolChanges() == plan_pool_changes([neighbour(wan="")], {})
    assert PoolChanges() == plan_pool_changes([neighbour(health=FAILED)], {})


def test_a_server_that_left_the_lan_is_removed_from_the_wan():
    """One that only failed may come back."""
    assert PoolChanges(to_force_leave=("s.a",)) == plan_pool_changes(
        [neighbour(health=LEFT)], pool(s=FAILED)
    )
    assert PoolChanges() == plan_pool_changes([neighbour(health=LEFT)], pool(s=LEFT))
    assert PoolChanges() == plan_pool_changes([neighbour(health=LEFT)], {})
    assert PoolChanges() == plan_pool_changes([neighbour(health=FAILED)], pool(s=FAILED))


def test_an_invalid_address_affects_no_other_server():
    """The address comes from untrusted gossip."""
    strange = neighbour("t", wan="nonsense")

    assert PoolChanges(to_join=(("10.0.0.1", 8302),)) == plan_pool_changes(
        [strange, neighbour()], {}
    )
