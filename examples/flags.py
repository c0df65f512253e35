"""A registry of feature flags, with a local copy in each application.

    python examples/flags.py                                     a demo on this machine
    python examples/flags.py ann 10.0.0.1:7000 /var/lib/flags flags.internal:7000    one of three

The servers discover each other through the DNS name or addresses in the last argument. Each
application keeps an up-to-date local copy, so reads need no network and work even if all servers
are down.

Prints:
    the application switched a flag: dark-mode is True
    its server is gone, another answers: dark-mode is False
    all servers are gone: dark-mode is False
"""

import logging
import signal
import sys
from contextlib import suppress

import trio
from attrs import Factory, define

import catalog
import quorum
from catalog import AgentConfig, BaseRegistry
from quorum.batteries import Table


@define
class Flags(BaseRegistry):
    """The replicated class: features that are on or off."""

    flags: Table[str, bool] = Factory(Table)

    @quorum.command
    def switch(self, name: str, *, on: bool) -> None:
        """Set a flag. This is idempotent."""
        self.flags.put(name, on)

    def all(self) -> dict[str, bool]:
        """Return all flags."""
        return self.flags.scan()


async def run_server(name: str, bind: str, directory: str, *join: str) -> None:
    """Run one of three servers until SIGTERM."""
    config = AgentConfig(
        name,
        bind=bind,
        data_dir=directory,
        join=join,
        retry_join=60.0,
        server=True,
        bootstrap_expect=3,
    )
    async with catalog.open_catalog(config, Flags()):
        with trio.open_signal_receiver(signal.SIGTERM) as signals:
            await anext(signals)


async def follow(registry: catalog.Catalog, copy: dict[str, bool]) -> None:
    """Keep the copy up to date. The watch survives outages."""
    async for flags in registry.watch(Flags.all):
        copy.update(flags)


async def switch(registry: catalog.Catalog, copy: dict[str, bool], name: str, *, on: bool) -> None:
    """Set a flag, even during an election, and wait until the copy shows it."""
    while copy.get(name) != on:
        with suppress(catalog.Unavailable, catalog.Indeterminate):
            await registry.do(Flags.switch, name, on=on)
        await trio.sleep(0.1)


async def demonstrate() -> None:
    """Run three servers in memory and an application, then stop the servers."""
    scopes = {name: trio.CancelScope() for name in ("ann", "bob", "cem")}

    async def serve(name: str, join: list[str], *, task_status: trio.TaskStatus[str]) -> None:
        config = AgentConfig(name, bind="127.0.0.1:0", join=join, server=True, bootstrap_expect=3)
        with scopes[name]:
            async with catalog.open_catalog(config, Flags()) as node:
                task_status.started(node.address)
                await trio.sleep_forever()

    async with trio.open_nursery() as nursery:
        ann = await nursery.start(serve, "ann", [])
        for name in ("bob", "cem"):
            await nursery.start(serve, name, [ann])
        async with catalog.connect(ann, Flags) as registry:
            copy: dict[str, bool] = {}
            registry.nursery.start_soon(follow, registry, copy)
            await switch(registry, copy, "dark-mode", on=True)
            print("the application switched a flag: dark-mode is", copy["dark-mode"])
            scopes["ann"].cancel()
            await switch(registry, copy, "dark-mode", on=False)
            print("its server is gone, another answers: dark-mode is", copy["dark-mode"])
            for scope in scopes.values():
                scope.cancel()
            await trio.sleep(0.1)
            print("all servers are gone: dark-mode is", copy["dark-mode"])


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO if sys.argv[1:] else logging.ERROR)
    if sys.argv[1:]:
        trio.run(lambda: run_server(*sys.argv[1:]))
    else:
        trio.run(demonstrate)
