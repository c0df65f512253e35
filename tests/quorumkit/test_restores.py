"""The rule that decides whether a restored server may serve."""

import pytest

from quorumkit._net.restores import why_refused

ADDRESS = ("10.0.0.1", 8300)


@pytest.mark.parametrize(
    ("cluster_id", "leader", "is_refused"),
    [
        ("1d", "n1", True),
        ("1d-4", "n1", True),
        ("1d", None, False),
        ("1d-5", "n1", False),
        ("2e", "n1", False),
    ],
)
async def test_only_a_leader_of_the_original_stops_a_restored_server(
    autojump_clock, cluster_id, leader, is_refused
):
    """The original may itself be a recovered cluster."""

    async def ask():
        return {ADDRESS: (cluster_id, leader)}

    assert is_refused == bool(await why_refused("1d-5", ask, election_timeout=1))


async def test_an_original_has_time_to_finish_an_election(autojump_clock):
    """The refusal names the server to check."""
    leaders = iter([None, None, "n2"])

    async def ask():
        return {ADDRESS: ("1d", next(leaders))}

    refusal = await why_refused("1d-5", ask, election_timeout=1)
    assert "10.0.0.1:8300 reports the leader n2" in refusal
