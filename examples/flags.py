"""A registry of feature flags, with a local copy in each application.

    python examples/flags.py                                     a demo on this machine
    python examples/flags.py ann 10.0.0.1:7000 /var/lib/flags flags.internal:7000    one of three

The servers find each other by the DNS name or the addresses at the end. An application keeps a copy
that follows every change: reading it needs no network, and works even if all servers are down.

Prints:
    the application switched a flag: dark-mode is True
    its server is gone, another answers: dark-mode is False
    all servers are gone: dark-mode is False
"""

import logging
import sys

import trio
from attrs import frozen

import catalog
from catalog import AgentConfig, Command, Feature, Store, Table


@frozen
class Flag:
    """A feature that is on or off."""

    name: str
    on: bool


FLAGS = Table("flags", Flag, "name")


@frozen
class Switch(Command[None]):
    """Set a flag. Doing it twice does no harm."""

    flag: Flag

    def apply(self, db: Store) -> None:
        db[FLAGS].put(self.flag)


FEATURE = Feature("flags", [FLAGS], [Switch])


async def run_server(name: str, bind: str, directory: str, *join: str) -> None:
    """Run one of three servers until it is interrupted."""
    config = AgentConfig(
        name,
        bind=bind,
        data_dir=directory,
        join=join,
        retry_join=60.0,
        server=True,
        bootstrap_expect=3,
    )
    async with catalog.open_node(config, FEATURE):
        await trio.sleep_forever()


async def switch(
    registry: catalog.Registry, copy: catalog.TableSubscription[Flag], flag: Flag
) -> None:
    """Set a flag, also while a leader is elected, and wait until the copy shows it."""
    while True:
        try:
            await registry.do(Switch(flag))
            break
        except (catalog.Unavailable, catalog.Indeterminate):
            await trio.sleep(0.1)
    while flag not in copy.view:
        await anext(copy)


async def demonstrate() -> None:
    """Run three servers in memory and an application, then stop the servers."""
    scopes = {name: trio.CancelScope() for name in ("ann", "bob", "cem")}

    async def serve(name: str, join: list[str], *, task_status: trio.TaskStatus[str]) -> None:
        config = AgentConfig(name, bind="127.0.0.1:0", join=join, server=True, bootstrap_expect=3)
        with scopes[name]:
            async with catalog.open_node(config, FEATURE) as node:
                task_status.started(node.address)
                await trio.sleep_forever()

    async with trio.open_nursery() as nursery:
        ann = await nursery.start(serve, "ann", [])
        for name in ("bob", "cem"):
            await nursery.start(serve, name, [ann])
        async with catalog.connect_node(ann) as registry, registry.subscribe(FLAGS) as copy:
            await switch(registry, copy, Flag("dark-mode", True))
            print("the application switched a flag: dark-mode is", copy.view[0].on)
            scopes["ann"].cancel()
            await switch(registry, copy, Flag("dark-mode", False))
            print("its server is gone, another answers: dark-mode is", copy.view[0].on)
            for scope in scopes.values():
                scope.cancel()
            await trio.sleep(0.1)
            print("all servers are gone: dark-mode is", copy.view[0].on)


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO if sys.argv[1:] else logging.ERROR)
    if sys.argv[1:]:
        trio.run(lambda: run_server(*sys.argv[1:]))
    else:
        trio.run(demonstrate)
