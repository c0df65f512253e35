"""Tests of one server's view of the WAN pool."""

from __future__ import annotations

from catalog._agent.wan.view import WanMember, WanView
from catalog._cluster.agent_info import MemberHealth
from rumor._core.coordinates import ORIGIN

ALIVE, SUSPECT = MemberHealth.ALIVE, MemberHealth.SUSPECT
FAILED, LEFT = MemberHealth.FAILED, MemberHealth.LEFT


def seen(name, health=ALIVE, distance=None) -> WanMember:
    """A server."""
    return WanMember(name, name.partition(".")[2], (name, 8302), health, distance)


def names(servers) -> list[str]:
    """Return the servers' names."""
    return [server.name for server in servers]


def test_healthy_and_near_servers_are_asked_first():
    """Unmeasured and suspected servers follow; failed ones are the last resort."""
    there = [
        seen("lost.b", FAILED, 0.001),
        seen("doubtful.b", SUSPECT, 0.001),
        seen("new.b"),
        seen("far.b", distance=0.2),
        seen("near.b", distance=0.1),
        seen("gone.b", LEFT, 0.001),
    ]
    view = WanView("a", [seen("s.a"), *there])

    assert ["near.b", "far.b", "new.b", "doubtful.b"] == names(view.servers("b"))


def test_only_one_server_of_a_failed_data_centre_is_tried():
    """It may be back, but trying all would take long. Servers that left are never asked."""
    view = WanView(
        "a", [seen("x.b", FAILED, 0.2), seen("y.b", FAILED, 0.1), seen("z.c", LEFT, 0.1)]
    )

    assert ["y.b"] == names(view.servers("b"))
    assert [] == view.servers("c") == view.servers("d")
    assert ("a", "b") == view.names


def test_data_centres_are_sorted_by_their_median_distance():
    """The local one comes first, and unmeasured ones come last."""
    view = WanView(
        "m",
        [
            seen("s.far", distance=0.1),
            seen("t.far", distance=0.3),
            seen("u.far", distance=0.5),
            seen("s.near", distance=0.2),
            seen("dead.near", FAILED, 9.0),
            seen("s.new"),
            seen("s.m", distance=0.0),
        ],
    )
    found = view.datacenters()

    assert [("m", 0.0), ("near", 0.2), ("far", 0.3), ("new", None)] == [
        (datacenter.name, datacenter.distance) for datacenter in found
    ]
    assert ["dead.near", "s.near"] == [server.member.name for server in found[1].servers]


def test_a_server_is_shown_with_its_coordinate():
    """It is listed as a member, with its coordinate if that is known."""
    near = WanMember("s.b", "b", ("10.0.0.1", 8302), ALIVE, 0.1, ORIGIN)

    shown = near.to_server()
    assert ("s.b", "10.0.0.1:8302", "b") == (
        shown.member.name,
        shown.member.address,
        shown.member.datacenter,
    )
    assert shown.coordinate is not None
    assert ORIGIN.vector == shown.coordinate.vector
    assert seen("s.b").to_server().coordinate is None
