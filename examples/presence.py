"""Chat presence over gossip, without a server or a database.

Each user's process is a member that publishes the user's status as metadata. The other members see
changes within a second and detect processes that crash.

Prints:
    bob is online
    cem is online
    bob is away
    cem has left
    bob is gone
"""

import asyncio

from rumor import Config, Failed, Joined, Left, Updated
from rumor.aio import Agent, Subscription, open_agent


async def next_update(events: Subscription, me: str) -> str:
    """Wait for the next event that the user should see."""
    async for event in events:
        match event:
            case Joined(member) | Updated(member) if member.name != me:
                return f"{member.name} is {member.meta['status']}"
            case Left(member):
                return f"{member.name} has left"
            case Failed(member):
                return f"{member.name} is gone"
    return "we are gone"


async def visit(room: Agent, events: Subscription) -> None:
    """Have two more members come and go, and print the events that `room` sees."""
    config, seeds, online = Config.local(), [room.address], {"status": "online"}
    async with open_agent("bob", join=seeds, config=config, meta=online) as bob:
        print(await next_update(events, room.name))
        async with open_agent("cem", join=seeds, config=config, meta=online) as cem:
            print(await next_update(events, room.name))
            await bob.set_meta({"status": "away"})
            print(await next_update(events, room.name))
            await cem.leave()
            print(await next_update(events, room.name))
    print(await next_update(events, room.name))  # bob stopped without leaving


async def main() -> None:
    """Run the member ann, and print her events."""
    async with open_agent("ann", config=Config.local()) as ann, ann.subscribe() as events:
        await visit(ann, events)


if __name__ == "__main__":
    asyncio.run(main())
