"""A client can read all of a container, although it cannot send a lambda."""

from attrs import define, field

from quorum import connect
from quorum.batteries import Dict, Queue, Set
from quorum.lowlevel import Members, MemoryStorage, TcpLinks, open_replica


@define
class Shop:
    prices: Dict[str, int] = field(factory=Dict[str, int])
    tags: Set[str] = field(factory=Set[str])
    orders: Queue[int] = field(factory=Queue[int])


async def test_a_client_reads_keys_items_and_lengths():
    """The built-in `len` is a query, too."""
    links = TcpLinks("ann", "test", bind=("127.0.0.1", 0))
    storage = MemoryStorage(members=Members(voters=("ann",)))
    async with (
        open_replica("ann", Shop(), storage=storage, links=links),
        connect([links.address]) as client,
    ):
        prices, tags = client.part(lambda it: it.prices), client.part(lambda it: it.tags)
        orders = client.part(lambda it: it.orders)
        await prices.do(Dict.update, {"pear": 5, "fig": 3})
        await tags.do(Set.add, "new")
        await orders.do(Queue.put, 7)

        assert ["pear", "fig"] == await prices.read(Dict.keys)
        assert [5, 3] == await prices.read(Dict.values)
        assert {"pear": 5, "fig": 3} == await prices.read(Dict.to_dict)
        assert (["new"], [7]) == (await tags.read(Set.to_list), await orders.read(Queue.to_list))
        assert [2, 1, 1] == [await container.read(len) for container in (prices, tags, orders)]
        assert 2 == await anext(prices.watch(len))
