"""Gossip-based cluster membership and failure detection.

An implementation of SWIM with the Lifeguard extensions, as a sans-IO core and a trio driver::

    import trio
    from rumor import Failed, Joined, open_agent

    async def main() -> None:
        async with (
            open_agent("ada") as ada,
            open_agent("bob", join=[ada.address], meta={"role": "db"}) as bob,
            ada.subscribe() as events,
        ):
            async for event in events:
                match event:
                    case Joined(member):
                        print("welcome,", member.name, dict(member.meta))
                    case Failed(member):
                        print("lost", member.name)
                if len(ada.members) == len(bob.members) == 2:
                    break
            await bob.leave()

    trio.run(main)
"""

from quorumkit._lazy import lazy_names

__getattr__, __dir__, __all__ = lazy_names(__name__)  # they are listed in __init__.pyi
