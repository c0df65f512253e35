"""Tests of the bridge from the LAN pool to the WAN pool."""

from __future__ import annotations

from catalog._cluster.metadata import AgentMetadata, KnownAgent
from catalog._members import MemberHealth, Role
from catalog._wan.pool import Steps, bridge
from catalog._wan.view import WanMember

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
    meet = Steps(meet=(("10.0.0.1", 8302),))

    assert meet == bridge([neighbour()], {})
    assert meet == bridge([neighbour()], pool(s=FAILED))
    assert meet == bridge([neighbour()], pool(s=LEFT))
    assert Steps() == bridge([neighbour()], pool(s=ALIVE))
    assert Steps() == bridge([neighbour()], pool(s=SUSPECT))
    assert Steps() == bridge([neighbour(role=Role.CLIENT)], {})
    assert Steps() == bridge([neighbour(wan="")], {})
    assert Steps() == bridge([neighbour(health=FAILED)], {})


def test_a_server_that_left_the_lan_is_removed_from_the_wan():
    """One that only failed may come back."""
    assert Steps(dismiss=("s.a",)) == bridge([neighbour(health=LEFT)], pool(s=FAILED))
    assert Steps() == bridge([neighbour(health=LEFT)], pool(s=LEFT))
    assert Steps() == bridge([neighbour(health=LEFT)], {})
    assert Steps() == bridge([neighbour(health=FAILED)], pool(s=FAILED))


def test_an_invalid_address_affects_no_other_server():
    """The address comes from untrusted gossip."""
    strange = neighbour("t", wan="nonsense")

    assert Steps(meet=(("10.0.0.1", 8302),)) == bridge([strange, neighbour()], {})
