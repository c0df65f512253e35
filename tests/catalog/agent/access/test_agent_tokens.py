"""The tokens that an agent saves for its own work."""

import trio

from catalog._agent.access.agent_tokens import AgentToken, AgentTokens
from catalog._cluster.callers import UNRESTRICTED
from catalog._cluster.config.access import AccessConfig

PURPOSES = AgentToken.DEFAULT, AgentToken.AGENT, AgentToken.DNS


async def test_tokens_that_are_set_together_are_all_saved(tmp_path):
    """The file has one writer at a time, so no token overwrites another."""
    config = AccessConfig(enabled=True)
    tokens = AgentTokens(config, tmp_path, server=False)
    for secret in "abcde":
        async with trio.open_nursery() as nursery:
            for purpose in PURPOSES:
                nursery.start_soon(tokens.set, UNRESTRICTED, purpose, secret)

        restarted = AgentTokens(config, tmp_path, server=False)
        assert [restarted.get(purpose) for purpose in PURPOSES] == [secret] * 3
