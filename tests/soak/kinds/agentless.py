"""A provider and lock holder that has only the addresses of a registry's servers.

    python agentless.py SERVERS

It fails as soon as its instance is hidden or doubled, or its lock is lost, and otherwise runs until
SIGTERM. It prints a line for each heartbeat that is followed by a write under its lock.
"""

import logging
import os
import signal
import sys
from contextlib import suppress
from uuid import uuid4

import trio

import catalog
from catalog.parts import Policy, Token, Tokens

NAME = "agentless"
RULES = f"""
    service "{NAME}" {{ policy = "write" }}
    key "{NAME}" {{ policy = "write" }}
    session "no-agent" {{ policy = "write" }}
    node_prefix "" {{ policy = "read" }}
"""
CHECK = catalog.TtlCheck(60, status=catalog.Status.PASSING)
"""Its TTL is paused in an outage."""
LOCK_SECONDS = 600
"""The holder's own clock is never paused, so this must outlast each runbook."""


async def create_token(manager: catalog.Client) -> str:
    policy = Policy(str(uuid4()), f"{NAME}-{os.getpid()}", RULES)
    token = Token(str(uuid4()), str(uuid4()), policies=[policy.id])
    await manager.do(Tokens.set_policy, policy)
    await manager.do(Tokens.set_token, token)
    return token.secret


async def work(client: catalog.Client, held: catalog.Held) -> None:
    while True:
        with suppress(catalog.Unavailable, catalog.Indeterminate):
            await client.heartbeat(NAME)
            await held.write(b"")
            print("still listed and locked", flush=True)
        await trio.sleep(1)


async def watch_instance(client: catalog.Client, registered_at: int) -> None:
    """Fail at any change after the registration."""
    async with client.subscribe(NAME) as subscription:
        async for update in subscription:
            if isinstance(update, catalog.View):
                health = [instance.healthy for instance in update.instances]
                assert update.index < registered_at or health == [True], update
            else:
                assert update.index <= registered_at, update


async def main(servers: str) -> None:
    service = catalog.Service(NAME, address="192.0.2.7", port=80, checks=[CHECK])
    with trio.open_signal_receiver(signal.SIGTERM) as signals:
        async with catalog.connect(servers, token=os.environ["MANAGEMENT_TOKEN"]) as manager:
            token = await create_token(manager)
        async with (
            catalog.connect(servers, token=token, timeout=60) as client,
            client.registered(service) as registered_at,
            client.lock(NAME, ttl=LOCK_SECONDS) as held,
            trio.open_nursery() as nursery,
        ):
            nursery.start_soon(work, client, held)
            nursery.start_soon(watch_instance, client, registered_at)
            await anext(signals)
            nursery.cancel_scope.cancel()


if __name__ == "__main__":
    logging.basicConfig(format="%(asctime)s %(levelname)s %(message)s")
    trio.run(main, sys.argv[1])
