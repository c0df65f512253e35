"""The standard features with other settings."""

from __future__ import annotations

import sys

import pytest

from catalog import STANDARD, ConfigError, Feature, Service, Status
from catalog.features.gossip_services import gossip_services
from catalog.features.local import LOCAL, local
from catalog.features.services import ScriptCheck
from catalog.standard import standard_with


def test_a_feature_with_other_settings_takes_the_place_of_the_standard_one():
    """The order stays, because later features use the parts of earlier ones."""
    mine, other = local(sync_interval=5.0), Feature("other")

    expected = [mine if one is LOCAL else one for one in STANDARD]
    assert (*expected, other) == standard_with(other, mine)


@pytest.mark.parametrize("features", [[Feature("kv")], [local(), local()]], ids=["other", "twice"])
async def test_no_feature_is_dropped_because_of_its_name(agents, features):
    """Another feature with the name of a standard one is refused, and so is a second copy."""
    with pytest.raises(ConfigError, match="two features are named"):
        async with agents.open("a", features):
            pass


@pytest.mark.parametrize(
    ("make", "name", "value"),
    [
        (local, "sync_interval", 0),
        (local, "sync_interval", "60"),
        (local, "enable_script_checks", "no"),
        (local, "maintenance", True),
        (gossip_services, "bytes_max", 2**20 + 1),
        (gossip_services, "bytes_max", 1.5),
    ],
)
def test_a_feature_refuses_invalid_settings(make, name, value):
    """The error shows the value."""
    with pytest.raises(ConfigError, match=f"not {value!r}"):
        make(**{name: value})


@pytest.mark.long
@pytest.mark.parametrize("enabled", [False, True])
async def test_scripts_run_only_if_the_local_feature_allows_them(agents, eventually, enabled):
    """They are off by default."""
    features = [local(enable_script_checks=True)] if enabled else []
    agent = await agents.start("s", server=True, bootstrap_expect=1, features=features)
    check = ScriptCheck([sys.executable, "-c", "print('ran')"], interval=1.0)
    await agent.register(Service("web", checks=[check]))

    async def has_result() -> bool:
        (instance,) = (await agent.lookup("web", healthy=False)).instances
        (state,) = instance.checks
        return state.status is Status.PASSING if enabled else "runs no scripts" in state.output

    await eventually(has_result)
