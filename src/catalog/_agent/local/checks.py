"""Runs this agent's health checks at their configured intervals.

`catalog._agent.local.probes` has the probes, and `catalog._agent.local.health` the rules that turn
their results into a status. The first probe of a check is delayed by a random fraction of its
interval, so that checks that were registered together do not run together. Checks do not wait for
each other: each has one probe at a time, which ends within its timeout.

An alias check has no probe. It watches the service or node that it mirrors.
"""

from __future__ import annotations

from contextlib import suppress
from random import Random
from typing import Final, Protocol, TypeAlias

import trio

from catalog._agent.local import probes
from catalog._agent.local.probes import PROBES, Result
from catalog._agent.local.registrations import LocalState
from catalog._calls.read_options import ReadOptions
from catalog._registry.calls import Reply
from catalog._registry.services.checks import AliasCheck, Probe, ScriptCheck, Status, worst
from catalog._registry.services.values import NodeView
from catalog.errors import NotRegistered, QuorumError

ALIAS_SECONDS: Final = 60.0
"""The time that an alias check waits for a change before it asks again."""
RETRY_SECONDS: Final = 5.0
"""The longest pause of an alias check after an error."""
TIMEOUT_STEPS: Final = 4
"""The number of parts in which the timeout of a probe is counted."""

ActiveCheck: TypeAlias = Probe | AliasCheck


class CheckOwner(Protocol):
    """The owner of the checks; `catalog._agent.local.registrar.Registrar` describes the methods."""

    local: LocalState

    async def wait_checks(self) -> list[str]:
        """Return the IDs of the checks that have changed."""

    def take_result(self, check_id: str, status: Status, output: str) -> None:
        """Take the result of a check."""

    async def read_alias_target(
        self, node: str, check_id: str, options: ReadOptions
    ) -> Reply[NodeView | None]:
        """Read the node that an alias check mirrors."""


class CheckRunner:
    """Runs the checks that are registered with this agent."""

    def __init__(self, registrar: CheckOwner, *, random: Random, scripts: bool = False) -> None:
        self._registrar = registrar
        self._random = random
        self._allows_scripts = scripts
        self._clients = probes.Clients()

    async def run(self) -> None:
        """Run the registered checks until cancelled."""
        running: dict[str, tuple[ActiveCheck, trio.CancelScope]] = {}
        local = self._registrar.local
        async with self._clients.closing(), trio.open_nursery() as nursery:
            while True:
                for check_id in await self._registrar.wait_checks():
                    check = local.definition(check_id)
                    if check_id in running:
                        if running[check_id][0] == check:
                            continue  # the service was registered again
                        running.pop(check_id)[1].cancel()
                    if isinstance(check, ActiveCheck):
                        running[check_id] = check, trio.CancelScope()
                        nursery.start_soon(self._run_check, check_id, *running[check_id])

    async def _run_check(self, check_id: str, check: ActiveCheck, scope: trio.CancelScope) -> None:
        with scope, suppress(NotRegistered):  # it may be removed during a probe
            if isinstance(check, AliasCheck):
                await self._watch_alias(check_id, check)
                return
            due = trio.current_time() + self._random.random() * check.interval
            while True:
                await trio.sleep_until(due)
                self._registrar.take_result(check_id, *await self.probe(check))
                due = max(due + check.interval, trio.current_time())

    async def probe(self, check: Probe) -> Result:
        """Run one probe, and return its result."""
        if isinstance(check, ScriptCheck) and not self._allows_scripts:
            await trio.lowlevel.checkpoint()
            return Status.CRITICAL, "this agent runs no scripts: see `enable_script_checks`"
        result = Status.CRITICAL, f"no answer within {check.timeout:g} s"
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_cancel_after, check.timeout, nursery.cancel_scope)
            try:
                result = await PROBES[type(check)](check, self._clients)
            except Exception as error:  # noqa: BLE001 - no response of a service may stop the agent
                result = Status.CRITICAL, f"the probe failed: {error!r}"
            nursery.cancel_scope.cancel()
        return result

    async def _watch_alias(self, check_id: str, check: AliasCheck) -> None:
        """Report the status of an alias check's target whenever it changes."""
        after: int | None = None
        while True:
            try:
                reply = await self._registrar.read_alias_target(
                    check.node, check_id, ReadOptions(after=after, wait=ALIAS_SECONDS)
                )
            except QuorumError:
                await trio.sleep(RETRY_SECONDS * self._random.uniform(0.5, 1.0))
                continue
            after = reply.index
            self._registrar.take_result(check_id, *alias_result(check, reply.value, check_id))


async def _cancel_after(seconds: float, scope: trio.CancelScope) -> None:
    """Cancel a probe after a timeout. A stall of this agent uses up only one step of it.

    A service must not become critical because the agent was busy, as it is while it imports httpx.
    """
    for _ in range(TIMEOUT_STEPS):
        await trio.sleep(seconds / TIMEOUT_STEPS)
    scope.cancel()


def alias_result(check: AliasCheck, view: NodeView | None, check_id: str) -> Result:
    """Return the result of an alias check, given its target's node."""
    target = f"service {check.service_id!r}" if check.service_id else "the node"
    if view is None:
        return Status.CRITICAL, f"{target}: its node is not in the catalog"
    states = [*view.checks, *(() if view.health is None else (view.health,))]
    if check.service_id:
        found = [instance for instance in view.instances if instance.service.id == check.service_id]
        if not found:
            return Status.CRITICAL, f"{target} is not in the catalog"
        states += found[0].checks
    status = worst(state.status for state in states if state.id != check_id)
    return status, f"{target} is {status.value}"
