"""Call every method with extreme values, restart all servers, and compare them.

    python -m tests.simulation registry --fuzz 100000

The servers are real: three agents with sockets and disks in this process, each with its own data
directory. After the requests all of them stop and start again from their disks. Each must then
accept a write, and all must have the same state.
"""

from __future__ import annotations

import inspect
import logging
from collections import Counter
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from random import Random
from typing import Any, Final, get_type_hints

import trio
from attrs import evolve, fields, frozen

import catalog
import quorum
from catalog import AgentConfig, QuorumError, ReadOptions, Refused, Registry
from catalog._cluster.config.access import AccessConfig
from quorum._objects.commands import command_or_none
from tests.simulation.registry.extremes import Extremes

__all__ = ["FuzzReport", "fuzz"]

SERVERS: Final = ("a", "b", "web")
"""Names that `Extremes` uses as well, so that requests concern existing nodes."""
SPARED: Final = {
    "AgentControl.leave",
    "AgentTokens.set",
    "Membership.force_leave",
    "Membership.join_gossip",
    "Operator.remove_peer",
    "Registrar.hold",
    "Tokens.set_enforcement",
}
"""Methods that take servers or their permissions away, and one that never ends."""
WAIT_SECONDS: Final = 0.01
"""The timeout of blocking queries, in seconds."""
TOKEN: Final = "management"
"""Access control is enabled, so that its commands reach the log too."""
CALLERS: Final = 16
START_SECONDS_MAX: Final = 60.0


@frozen
class FuzzReport:
    """The result of one run."""

    requests: int
    outcomes: Mapping[str, int]
    """Answers and errors, counted by type."""
    faults: Sequence[str]
    """Requests that revealed an internal error of an agent or a replica."""
    equal: bool
    """True if all servers had the same state after the restart."""


class Faults(logging.Handler):
    """Collects the errors that agents log."""

    def __init__(self) -> None:
        super().__init__(logging.ERROR)
        self.texts: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        """Keep the text of an error."""
        error = record.exc_info[1] if record.exc_info else None
        self.texts.append(f"{record.getMessage()} {error!r}"[:500])


async def fuzz(directory: Path, *, requests: int, seed: int = 0) -> FuzzReport:
    """Send this number of requests to three new servers, and restart them."""
    outcomes: Counter[str] = Counter()
    faults, loggers = Faults(), [logging.getLogger(name) for name in ("catalog", "quorum")]
    for logger in loggers:
        logger.addHandler(faults)
    random = Random(seed)
    try:
        async with _cluster(directory) as agents, trio.open_nursery() as nursery:
            methods = _methods(agents[0])
            for number in range(CALLERS):
                extremes = Extremes(Random(random.random()))
                share = [methods[turn % len(methods)] for turn in range(number, requests, CALLERS)]
                agent = agents[number % len(agents)]
                nursery.start_soon(_send, agent.address, extremes, share, outcomes, faults)
        async with _cluster(directory) as agents:
            await agents[0].with_token(TOKEN).put("after the restart", b"")
            equal = await _are_equal(agents)
    finally:
        for logger in loggers:
            logger.removeHandler(faults)
    return FuzzReport(outcomes.total(), dict(outcomes), faults.texts, equal=equal)


async def _are_equal(agents: Sequence[Any]) -> bool:
    """Compare the servers' states at one index; the agents keep writing their checks."""
    with trio.fail_after(START_SECONDS_MAX):
        while len({agent.raft.applied_index for agent in agents}) > 1:  # noqa: ASYNC110
            await trio.sleep(0.01)
    first, *others = [agent.node.server.replica._session.machine.state for agent in agents]
    return all(first == other for other in others)


def _methods(agent: catalog.Agent) -> list[Callable[..., Any]]:
    """Return the methods that an agent offers, and the public ones of the registry's parts."""
    offered = [
        offer.method for name, offer in agent.node.offers.by_name.items() if name not in SPARED
    ]
    parts = [type(getattr(Registry(), field.name)) for field in fields(Registry)]
    return offered + [
        method
        for part in parts
        for name, method in vars(part).items()
        if inspect.isfunction(method) and not name.startswith("_")
    ]


async def _send(
    address: str,
    extremes: Extremes,
    methods: Sequence[Callable[..., Any]],
    outcomes: Counter[str],
    faults: Faults,
) -> None:
    async with catalog.connect(address, token=TOKEN) as client:
        for method in methods:
            is_offered, hints = hasattr(method, "offer"), get_type_hints(method)
            names = list(inspect.signature(method).parameters)[2 if is_offered else 1 :]
            arguments = {name: _quick(name, extremes.draw(hints[name])) for name in names}
            send: Any = (
                client.call if is_offered else client.do if command_or_none(method) else client.read
            )
            try:
                await send(method, **arguments)
            except (QuorumError, Refused, ValueError) as error:
                outcomes[type(error).__name__] += 1
                is_raised = isinstance(error, quorum.CommandFailed)
                if is_raised and not isinstance(error, Refused | ValueError):
                    faults.texts.append(f"{method.__qualname__} has raised {error!r}"[:500])
            else:
                outcomes["answered"] += 1


def _quick(name: str, value: Any) -> Any:
    """Return an argument with which the call does not wait long."""
    if isinstance(value, ReadOptions):
        return evolve(value, wait=WAIT_SECONDS)
    return WAIT_SECONDS if name == "wait" else value


@asynccontextmanager
async def _cluster(directory: Path) -> AsyncIterator[list[catalog.Agent]]:
    """Run the servers with their data directories."""
    async with AsyncExitStack() as stack:
        agents: list[catalog.Agent] = []
        for name in SERVERS:
            config = AgentConfig(
                name,
                server=True,
                bootstrap_expect=len(SERVERS),
                bind="127.0.0.1:0",
                join=[agents[0].address] if agents else [],
                acl=AccessConfig(enabled=True, initial_management=TOKEN),
                data_dir=directory / name,
            )
            agents.append(await stack.enter_async_context(catalog.open_catalog(config)))
        with trio.fail_after(START_SECONDS_MAX):
            for agent in agents:
                await agent.wait_leader()
        yield agents
