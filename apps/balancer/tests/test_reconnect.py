"""The loop that keeps balancers and registrations connected says what becomes of it."""

import trio

from catalog import NoServers
from catalog_balancer.connection import keep_trying


async def test_each_outage_is_logged_once_and_so_is_its_end(autojump_clock, caplog):
    """The work fails at once for some times, runs for a minute, and then does both again."""
    runs = [0, 0, 0, 60, 0, 60]

    async def work():
        await trio.sleep(runs.pop(0))
        if runs:
            raise NoServers("the agent is away")

    await keep_trying(work, lambda _error: None)

    said = [message.partition(":")[0] for message in caplog.messages]
    assert 2 * ["trying again after an error", "trying again has worked"] == said
