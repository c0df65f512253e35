"""Mutations of several data centres; part of `tests.mutation.registry`."""

from __future__ import annotations

from typing import Any

import pytest
import trio

from catalog import AgentConfig, Indeterminate
from catalog._agent.wan.pool import Pool
from catalog._calls.servers import Servers
from catalog._registry.keys.part import Keys
from catalog.errors import NoServers
from catalog.lowlevel import RunningNode
from tests.mutation.framework import NamedTest, caught_by
from tests.mutation.registry_runs import RegistryRuns, named


def across(promises: str) -> RegistryRuns:
    """Return a detector that simulates two data centres and expects one of these violations."""
    return RegistryRuns(promises, datacenters=2)


# --- isolation between data centres ---


@caught_by(named("agent/wan/test_datacenters.py::test_agents_of_two_data_centres_do_not_gossip"))
def pools_share_a_label(patch: pytest.MonkeyPatch) -> None:
    """Binds gossip to the cluster's name alone, so that one wrong address mixes the pools."""
    for name in ("pool", "pool_wan"):
        patch.setattr(AgentConfig, name, property(lambda config: config.cluster))


@caught_by(
    across("Crosstalk|Once|Copy|Fencing|Linearizability|Order|Index|Age"),
    named(
        "agent/wan/test_datacenters.py::test_calls_do_not_keep_waiting_for_a_data_centre_that_is_down"
    ),
)
def datacenter_not_looked_at(patch: pytest.MonkeyPatch) -> None:
    """An agent answers a request for another data centre locally."""
    patch.setattr(RunningNode, "_is_remote_datacenter", lambda *_: False)


@caught_by(
    across("Copy|Order|Convergence|Age|Index"),
    NamedTest(
        "tests/simulation/test_catalog_datacenters.py::test_invariants_hold_and_all_features_are_exercised[2-2]",
        table="tests.mutation.registry",
    ),
)
def subscribed_locally(patch: pytest.MonkeyPatch) -> None:
    """A subscription to another data centre continues in the local one."""
    following = Servers.following
    patch.setattr(
        Servers, "following", lambda it, *args, **kwargs: following(it.at(""), *args, **kwargs)
    )


# --- writes ---


@caught_by(named("test_guarantees.py::test_errors_in_an_outage_report_in_doubt_correctly"))
def lost_write_called_undone(patch: pytest.MonkeyPatch) -> None:
    """An agent says that nothing was written when it cannot know."""
    do = Servers.do

    async def mutated(*args: Any, **kwargs: Any) -> Any:
        try:
            return await do(*args, **kwargs)
        except Indeterminate as error:
            raise NoServers(str(error)) from error

    patch.setattr(Servers, "do", mutated)


@caught_by(named("agent/wan/test_datacenters.py::test_unreachable_data_centres_delay_nothing"))
def first_data_centre_asked_first(patch: pytest.MonkeyPatch) -> None:
    """Each write depends on a primary data centre, as Consul's tokens do."""
    do = Servers.do

    async def mutated(servers: Servers, command: Any, /, *args: Any, **kwargs: Any) -> Any:
        if command is Keys.put:
            await servers.at("primary").read(Keys.get, "key")
        return await do(servers, command, *args, **kwargs)

    patch.setattr(Servers, "do", mutated)


# --- the pool of all servers ------------------------------------------------------------------


@caught_by(named("agent/wan/test_datacenters.py::test_one_address_joins_all_servers_of_both"))
def neighbours_not_brought_in(patch: pytest.MonkeyPatch) -> None:
    """Servers do not bring their local peers into the WAN pool."""

    async def mutated(*_: object) -> None:
        await trio.sleep_forever()

    patch.setattr(Pool, "_flood_join", mutated)
