"""Many providers without an agent in one process, for the `providers` benchmark.

It reads JSON lines, as `benchmarks/node.py` does. {"cmd": "start", ...} has the arguments of
`Providers.start`. {"cmd": "count", "since": T} returns the number of acknowledged heartbeats, and
of the providers with an acknowledged write that they sent after the time T of `time.monotonic`.
"""

from __future__ import annotations

import gc
import logging
import random
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, suppress
from functools import partial
from time import monotonic
from typing import Any, Final, TypeAlias

import trio

import catalog
from benchmarks.node import read_commands
from benchmarks.registry.light_providers import LightProvider
from catalog._cluster.config.tls import SecretTls
from quorum._cli.bench_harness.load import say
from quorumkit._system import allow_open_files

TTL_SECONDS: Final = 10
HEARTBEAT_SECONDS: Final = TTL_SECONDS / 3
STARTING_MAX: Final = 4
"""The number of providers that start at the same time."""
RETRY_SECONDS: Final = 1.0
FILES_MAX: Final = 65_536

Step: TypeAlias = Callable[[], Awaitable[None]]


class Providers:
    """Programs that know only the servers' addresses. Each has its own client."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self._nursery, self._starting = nursery, trio.Semaphore(STARTING_MAX)
        self._heartbeats = 0
        self._heard_at: dict[int, float] = {}

    async def execute(self, command: dict[str, Any]) -> None:
        """Execute one command."""
        match command.pop("cmd"):
            case "start":
                self.start(**command)
            case "count":
                heard = sum(time >= command["since"] for time in self._heard_at.values())
                say(ev="count", heartbeats=self._heartbeats, heard=heard)

    def start(
        self, servers: list[str], secret: str, providers: list[tuple[int, str]], *, light: bool
    ) -> None:
        """Start providers. Each has a number, which determines its address, and a token."""
        tls = SecretTls(secret)
        for number, token in providers:
            check = catalog.TtlCheck(TTL_SECONDS, status=catalog.Status.PASSING)
            address = f"10.0.{number // 256}.{number % 256}"
            service = catalog.Service("web", address=address, port=8080, checks=[check])
            if light:
                provider = LightProvider(service, random.sample(servers, len(servers)), tls, token)
                self._nursery.start_soon(self._run, number, provider.register, provider.heartbeat)
            else:
                connect = partial(catalog.connect, servers, secret=secret, token=token, wait=True)
                self._nursery.start_soon(self._run_client, number, connect, service)

    async def _run_client(
        self,
        number: int,
        connect: Callable[[], AbstractAsyncContextManager[catalog.Client]],
        service: catalog.Service,
    ) -> None:
        async with AsyncExitStack() as stack:
            clients: list[catalog.Client] = []

            async def register() -> None:
                if not clients:
                    clients.append(await stack.enter_async_context(connect()))
                await stack.enter_async_context(clients[0].registered(service))

            await self._run(number, register, lambda: clients[0].heartbeat(service.id))

    async def _run(self, number: int, register: Step, heartbeat: Step) -> None:
        async with self._starting:
            while number not in self._heard_at:
                try:
                    await register()
                except (catalog.Unavailable, catalog.Indeterminate):
                    await trio.sleep(RETRY_SECONDS)
                else:
                    self._heard_at[number] = monotonic()
        await trio.sleep(random.uniform(0, HEARTBEAT_SECONDS))
        while True:
            sent_at = monotonic()
            with suppress(catalog.Unavailable, catalog.Indeterminate):
                await heartbeat()
                self._heartbeats += 1
                self._heard_at[number] = sent_at
            await trio.sleep(max(0.0, sent_at + HEARTBEAT_SECONDS - monotonic()))


async def main() -> None:
    async with trio.open_nursery() as nursery:
        await read_commands(Providers(nursery).execute)
        nursery.cancel_scope.cancel()


if __name__ == "__main__":
    allow_open_files(FILES_MAX)
    logging.disable(logging.WARNING)
    gc.disable()  # this process stands for many, which would not pause together
    trio.run(main)
