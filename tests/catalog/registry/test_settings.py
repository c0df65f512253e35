"""The autopilot's rules in the catalog."""

from __future__ import annotations

import pytest
import trio

import quorum
from catalog._cluster.config.autopilot import AutopilotConfig
from catalog.errors import Refusal, Refused
from catalog.operator import Operator, Settings
from catalog.testing import open_cluster
from tests.catalog.stores import Store


def test_the_autopilot_config_is_changed_by_compare_and_set() -> None:
    """A write without `cas` works too, and the create index stays."""
    store = Store()
    one, two, three = (AutopilotConfig(voters_min=number) for number in (1, 2, 3))
    assert store.read(Settings.autopilot) is None

    store.do(Settings.set_autopilot, one, cas=0)
    with pytest.raises(Refused) as refused:
        store.do(Settings.set_autopilot, two, cas=0)
    store.do(Settings.set_autopilot, three)

    assert Refusal.CONFLICT == refused.value.code
    found = store.read(Settings.autopilot)
    assert found is not None
    assert (three, 1, 3) == (found.config, found.create_index, found.modify_index)


def test_the_autopilot_config_is_part_of_the_snapshot() -> None:
    """The snapshot includes their indexes."""
    store = Store()
    store.do(Settings.set_autopilot, AutopilotConfig(voters_min=5))

    assert store.read(Settings.autopilot) == store.copy().read(Settings.autopilot)


async def test_the_autopilot_uses_the_stored_config(autojump_clock):
    """Until then it has those of the leader's settings."""
    async with open_cluster(servers=1) as cluster:
        client = cluster.nodes["c1"]
        assert 0 == (await client.call(Operator.autopilot_config)).modify_index
        await client.do(Settings.set_autopilot, AutopilotConfig(voters_min=5))

        assert 5 == (await client.call(Operator.autopilot_config)).config.voters_min
        assert 2 == (await client.call(Operator.health)).tolerance_expected


async def test_a_slow_read_does_not_make_the_leader_use_its_own_settings(
    autojump_clock, monkeypatch
):
    """Its autopilot would otherwise remove or promote servers by rules that were replaced."""
    look, wanted = quorum.Replica.read_stale, AutopilotConfig(voters_min=5)

    async def slow_look(*args, **kwargs):
        await trio.sleep(1)
        return await look(*args, **kwargs)

    async with open_cluster(servers=1, clients=0) as cluster:
        agent = cluster.nodes["s1"]
        await agent.do(Settings.set_autopilot, wanted)
        monkeypatch.setattr(quorum.Replica, "read_stale", slow_look)
        assert wanted == (await agent.call(Operator.autopilot_config)).config
