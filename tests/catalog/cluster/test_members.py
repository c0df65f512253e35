"""The work for an event of gossip does not grow with the members that have left."""

from catalog import BaseRegistry
from catalog._cluster.metadata import AgentMetadata
from catalog.testing import open_cluster
from rumor._trio import agent


async def test_a_join_decodes_nothing_of_the_members_that_have_left(autojump_clock, monkeypatch):
    """The twelfth join costs about as much as the first."""
    decoded = []

    def counting(decode):
        def count(member):
            decoded.append(member)
            return decode(member)

        return count

    monkeypatch.setattr(AgentMetadata, "from_meta", counting(AgentMetadata.from_meta))
    monkeypatch.setattr(agent, "member_of", counting(vars(agent)["member_of"]))
    async with open_cluster(BaseRegistry, servers=1, clients=0) as cluster:
        counts = []
        for number in range(12):
            decoded.clear()
            await (await cluster.start(f"c{number}")).leave()
            await cluster.crash(f"c{number}")
            counts.append(len(decoded))
        agents = cluster.nodes["s1"].node.agents

        assert list(agents.known) == sorted(["s1", *(f"c{number}" for number in range(12))])
        assert list(agents.present) == ["s1"]
        assert max(counts[-3:]) <= max(counts[:3]) + 2
