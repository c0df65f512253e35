"""The settings of the standard components."""

from __future__ import annotations

import sys

import pytest

from catalog import AgentConfig, ConfigError, Service, Status
from catalog._registry.services.checks import ScriptCheck


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("enable_script_checks", "no"),
        ("maintenance", True),
        ("gossip_services_bytes_max", 2**20 + 1),
        ("gossip_services_bytes_max", 1.5),
        ("insecure", "no"),
    ],
)
def test_a_feature_refuses_invalid_settings(name, value):
    """The error shows the value."""
    with pytest.raises(ConfigError, match=f"not {value!r}"):
        AgentConfig("a", **{name: value})


@pytest.mark.long
@pytest.mark.parametrize("enabled", [False, True])
async def test_scripts_run_only_if_the_local_feature_allows_them(agents, eventually, enabled):
    """They are off by default."""
    agent = await agents.start("s", server=True, bootstrap_expect=1, enable_script_checks=enabled)
    check = ScriptCheck([sys.executable, "-c", "print('ran')"], interval=1.0)
    await agent.register(Service("web", checks=[check]))

    async def has_result() -> bool:
        (instance,) = (await agent.lookup("web", healthy=False)).instances
        (state,) = instance.checks
        return state.status is Status.PASSING if enabled else "runs no scripts" in state.output

    await eventually(has_result)
