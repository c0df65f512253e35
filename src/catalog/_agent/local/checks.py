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
from typing import Final, NamedTuple, Protocol, TypeAlias

import trio

from catalog._agent.local import probes
from catalog._agent.local.probes import PROBES, Result
from catalog._agent.local.registrations import LocalState
from catalog._calls.read_options import ReadOptions
from catalog._registry.calls import Reply
from catalog._registry.services.checks import AliasCheck, Probe, ScriptCheck, Status, worst
from catalog._registry.services.values import NodeView
from catalog.errors import NotRegistered, QuorumError
from quorumkit._tasks.backoff import pauses

ALIAS_SECONDS: Final = 60.0
"""The time that an alias check waits for a change before it asks again."""
ALIAS_RETRY_SECONDS: Final = (1.0, 5.0)
"""The first and the longest pause of an alias check after an error."""
TIMEOUT_STEPS: Final = 4
"""The number of sleeps into which a probe's timeout is divided; see `_cancel_after`."""

ActiveCheck: TypeAlias = Probe | AliasCheck
"""A check that the agent runs itself, unlike a TTL check."""


class _CheckTask(NamedTuple):
    check: ActiveCheck
    scope: trio.CancelScope


class CheckSource(Protocol):
    """What `CheckRunner` needs of `catalog._agent.local.registrar.Registrar`."""

    local: LocalState

    async def wait_checks(self) -> list[str]:
        """Wait until checks are added, removed or redefined, and return their IDs."""

    def take_result(self, check_id: str, status: Status, output: str) -> None:
        """Record the result of a check."""

    async def read_alias_target(
        self, node: str, check_id: str, options: ReadOptions
    ) -> Reply[NodeView | None]:
        """Read the node that an alias check mirrors."""


class CheckRunner:
    """Runs the checks that are registered with this agent."""

    def __init__(self, registrar: CheckSource, *, random: Random, scripts: bool = False) -> None:
        self._registrar = registrar
        self._random = random
        self._allows_scripts = scripts
        self._clients = probes.Clients()
        self._tasks: dict[str, _CheckTask] = {}
        """The running checks by ID."""

    async def run(self) -> None:
        """Run the registered checks until cancelled."""
        async with self._clients.closing(), trio.open_nursery() as nursery:
            while True:
                for check_id in await self._registrar.wait_checks():
                    self._update_task(check_id, nursery)

    def _update_task(self, check_id: str, nursery: trio.Nursery) -> None:
        """Start, restart or stop a check's task, so that it runs the current definition."""
        check = self._registrar.local.definition(check_id)
        task = self._tasks.get(check_id)
        is_up_to_date = task is not None and task.check == check
        if is_up_to_date:  # the service was registered again with the same check
            return
        if task is not None:
            task.scope.cancel()
            del self._tasks[check_id]
        if isinstance(check, ActiveCheck):
            scope = trio.CancelScope()
            self._tasks[check_id] = _CheckTask(check, scope)
            nursery.start_soon(self._run_check, check_id, check, scope)

    async def _run_check(self, check_id: str, check: ActiveCheck, scope: trio.CancelScope) -> None:
        with scope, suppress(NotRegistered):  # the check may be deregistered during a probe
            if isinstance(check, AliasCheck):
                await self._watch_alias(check_id, check)
            else:
                await self._probe_periodically(check_id, check)

    async def _probe_periodically(self, check_id: str, check: Probe) -> None:
        first_delay = self._random.random() * check.interval
        due_at = trio.current_time() + first_delay
        while True:
            await trio.sleep_until(due_at)
            status, output = await self.probe(check)
            self._registrar.take_result(check_id, status, output)
            due_at = max(due_at + check.interval, trio.current_time())

    async def probe(self, check: Probe) -> Result:
        """Run one probe, and return its result. A timeout or an exception counts as critical."""
        if isinstance(check, ScriptCheck) and not self._allows_scripts:
            await trio.lowlevel.checkpoint()
            return Status.CRITICAL, "this agent runs no scripts: see `enable_script_checks`"
        # This result stands if the timeout cancels the probe.
        result = Status.CRITICAL, f"no answer within {check.timeout:g} s"
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_cancel_after, check.timeout, nursery.cancel_scope)
            try:
                run_probe = PROBES[type(check)]
                result = await run_probe(check, self._clients)
            except Exception as error:  # noqa: BLE001 - no response of a service may stop the agent
                result = Status.CRITICAL, f"the probe failed: {error!r}"
            nursery.cancel_scope.cancel()
        return result

    async def _watch_alias(self, check_id: str, check: AliasCheck) -> None:
        """Report the status of an alias check's target whenever it changes."""
        last_index: int | None = None
        retry_pauses = pauses(*ALIAS_RETRY_SECONDS, self._random)
        while True:
            options = ReadOptions(after=last_index, wait=ALIAS_SECONDS)
            try:
                reply = await self._registrar.read_alias_target(check.node, check_id, options)
            except QuorumError:
                await trio.sleep(next(retry_pauses))
                continue
            retry_pauses = pauses(*ALIAS_RETRY_SECONDS, self._random)
            last_index = reply.index
            status, output = alias_result(check, reply.value, check_id)
            self._registrar.take_result(check_id, status, output)


async def _cancel_after(seconds: float, scope: trio.CancelScope) -> None:
    """Cancel a probe's scope after a timeout.

    The timeout consists of several short sleeps, so a stall of this agent uses up only one of them.
    A service must not become critical because the agent was busy, for example importing httpx.
    """
    for _ in range(TIMEOUT_STEPS):
        await trio.sleep(seconds / TIMEOUT_STEPS)
    scope.cancel()


def alias_result(check: AliasCheck, view: NodeView | None, check_id: str) -> Result:
    """Return the worst status among the checks of an alias check's target.

    The target is the node in `view`, or a service on that node if the check names one. The alias
    check itself (`check_id`) does not count, or else it could never recover.
    """
    target = f"service {check.service_id!r}" if check.service_id else "the node"
    if view is None:
        return Status.CRITICAL, f"{target}: its node is not in the catalog"
    states = list(view.checks)
    if view.health is not None:
        states.append(view.health)
    if check.service_id:
        instances = {instance.service.id: instance for instance in view.instances}
        if check.service_id not in instances:
            return Status.CRITICAL, f"{target} is not in the catalog"
        states += instances[check.service_id].checks
    status = worst(state.status for state in states if state.id != check_id)
    return status, f"{target} is {status.value}"
