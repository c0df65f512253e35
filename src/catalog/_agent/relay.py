"""A server's writes on behalf of programs, which saves each a second connection and a session.

Renewals are *folded*: the server collects those of one tick, writes them as one command for each
token, and answers once that is applied. So a renewal counts only after a commit, and the replica
checks its token as usual. A fold changes nothing but deadlines, so a late duplicate is harmless.

Each method can say that it has done nothing. The program then sends the ordinary command, which
also reports any error. The program's side is `catalog._client.relay`.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from copy import copy
from functools import partial
from math import inf
from typing import Any, Final

import trio
from attrs import Factory, define

from catalog._agent.raft_server import RunningServer
from catalog._calls import protocol
from catalog._calls.protocol import RENEWALS_MAX
from catalog._calls.servers import Servers
from catalog._cluster.callers import Caller
from catalog._cluster.rpc.offers import CALLER_ADDRESS, answers
from catalog._registry.access.audit import RELAYED_HOST
from catalog._registry.instance_rules import Receipt
from catalog._registry.kept_instance import Renewal, Report
from catalog._registry.kept_rows import Holder, Holders
from catalog._registry.kept_services import KeptServices, is_standard
from catalog._registry.services.values import Service
from catalog.errors import Indeterminate, NoLeader, QuorumError, Unavailable
from quorumkit._tasks.nursery import background_tasks

TICK_SECONDS: Final = 0.5
"""The time between two folds of one server, unless a program cannot wait that long."""
PENDING_RENEWALS_MAX: Final = 100_000
"""The most renewals in all folds that wait or are being written. The limits on calls do not bound
these, because a renewal stays in its fold if its caller gives up."""
HEALTH_CHECK_SECONDS: Final = 0.25
"""The pause between two checks whether a write in progress can still succeed at this server."""
FORWARD_SECONDS: Final = 2.0
"""How long a server that is behind waits for the other servers to write for it."""


@define
class _Batch:
    """The renewals of one kind in a fold, which one command writes."""

    command: Callable[..., Any]
    items: list[Any] = Factory(list)
    renewed: list[bool] = Factory(list)
    """Whether each item was renewed, once the command has been applied."""

    def add(self, items: list[Any]) -> slice:
        """Append a caller's items, and return where their results will be in `renewed`."""
        start = len(self.items)
        self.items += items
        return slice(start, len(self.items))


@define
class _Fold:
    """The renewals that one token has sent within one tick."""

    token: str
    claims: _Batch = Factory(lambda: _Batch(KeptServices.renew_all))
    holders: _Batch = Factory(lambda: _Batch(Holders.renew_all))
    error: Unavailable | Indeterminate | None = None
    ended: trio.Event = Factory(trio.Event)

    @property
    def size(self) -> int:
        """The number of renewals."""
        return len(self.claims.items) + len(self.holders.items)

    def fail_if_unfinished(self, error: Unavailable | Indeterminate) -> None:
        """Wake the fold's callers with an error, unless they already have their result."""
        if not self.ended.is_set():
            self.error = error
            self.ended.set()


class Relay:
    """Writes the renewals and the first registration of programs, with their tokens."""

    def __init__(
        self, servers: Servers, server: Callable[[], RunningServer | None], registry: object
    ) -> None:
        self._servers = servers
        self._server = server
        self._kept_services = getattr(registry, "kept_services", None)

        self._pending_renewals = 0
        self._folds: list[_Fold] = []
        """The folds of the next tick."""
        self._open_folds: dict[str, _Fold] = {}
        """Each token's newest fold in `_folds`, to which its renewals are added."""

        self._last_tick_at = -inf
        self._due_at = inf
        """The deadline of the next tick, which the most urgent renewal sets."""
        self._ticks_in_flight = 0
        self._timer = trio.CancelScope()

    @answers(protocol.Relay.begin)
    async def begin(
        self, caller: Caller, service: Service, datacenter: str, holder: Holder
    ) -> Receipt | None:
        """Register a program's instance; see `KeptServices.begin`.

        Return `None` if nothing was written, so that the program must send the command itself.
        """
        if not is_standard(self._kept_services, KeptServices.register):
            return None
        receipt: Receipt | None = await self._write_now(
            caller, KeptServices.begin, service, datacenter, holder
        )
        return receipt

    @answers(protocol.Relay.report)
    async def report(
        self, caller: Caller, key: str, report: Report, owner: str, written_at: int
    ) -> bool:
        """Write an instance's new status without waiting for a tick; return whether that worked.

        See `KeptServices.heartbeat` for the arguments.
        """
        if not is_standard(self._kept_services, KeptServices.heartbeat):
            return False
        result = await self._write_now(
            caller, KeptServices.heartbeat, key, report, owner, written_at
        )
        return bool(result)

    @answers(protocol.Relay.renew)
    async def renew(
        self, caller: Caller, claims: list[Renewal], holders: list[str], max_delay: float
    ) -> tuple[list[bool], list[bool]]:
        """Renew claims and holds with the next fold, which begins within `max_delay` seconds.

        Return for each claim, and for each hold, whether it was renewed. Nothing is renewed if the
        call is too large or the server is overloaded.

        Raises:
            Unavailable: the fold could not be written.
            Indeterminate: the fold may or may not have been written.

        """
        count = len(claims) + len(holders)
        is_overloaded = self._pending_renewals + count > PENDING_RENEWALS_MAX
        is_too_large = count > RENEWALS_MAX
        if is_too_large or is_overloaded:
            return [False] * len(claims), [False] * len(holders)
        if not is_standard(self._kept_services, KeptServices.heartbeat):
            # Folding the claims would bypass the application's own `heartbeat`.
            _, renewed_holders = await self._fold(caller.token, [], holders, max_delay)
            return [False] * len(claims), renewed_holders
        return await self._fold(caller.token, claims, holders, max_delay)

    async def run(self) -> None:
        """Write the folds of each tick, until cancelled."""
        async with trio.open_nursery() as nursery:
            while True:
                with self._timer:  # `_set_timer` moves the deadline to the next tick
                    await trio.sleep_forever()
                self._start_tick(nursery)

    # Folding.

    def _start_tick(self, nursery: trio.Nursery) -> None:
        """Write the collected folds in the background, and begin collecting the next tick's."""
        nursery.start_soon(self._write_tick, self._folds)
        self._ticks_in_flight += 1
        self._last_tick_at = trio.current_time()

        self._folds = []
        self._open_folds = {}
        self._due_at = inf
        self._timer = trio.CancelScope()

    async def _fold(
        self, token: str, claims: list[Renewal], holders: list[str], max_delay: float
    ) -> tuple[list[bool], list[bool]]:
        """Add renewals to the next tick, and return their results once it has been written."""
        if not (claims or holders):
            return [], []
        fold = self._open_fold(token)
        claim_positions = fold.claims.add(claims)
        holder_positions = fold.holders.add(holders)
        self._pending_renewals += len(claims) + len(holders)
        self._schedule_tick(max_delay)
        await fold.ended.wait()
        if fold.error is not None:
            raise copy(fold.error)  # each caller gets its own traceback
        return fold.claims.renewed[claim_positions], fold.holders.renewed[holder_positions]

    def _open_fold(self, token: str) -> _Fold:
        """Return the token's fold for the next tick, or a new one if it is full or missing."""
        fold = self._open_folds.get(token)
        if fold is None or fold.size >= RENEWALS_MAX:
            fold = _Fold(token)
            self._open_folds[token] = fold
            self._folds.append(fold)
        return fold

    def _schedule_tick(self, max_delay: float) -> None:
        """Make the next tick due at its regular time, but within `max_delay` seconds."""
        now = trio.current_time()
        regular_tick_at = self._last_tick_at + TICK_SECONDS
        due_at = min(regular_tick_at, now + max_delay)
        if due_at < self._due_at:
            self._due_at = max(due_at, now)
            self._set_timer()

    def _set_timer(self) -> None:
        """Set the deadline at which `run` starts the next tick."""
        # Wait longer while earlier folds are being written, so a slow cluster gets fewer entries.
        delay = TICK_SECONDS if self._ticks_in_flight else 0.0
        self._timer.deadline = self._due_at + delay

    async def _write_tick(self, folds: list[_Fold]) -> None:
        """Write the folds concurrently, so that they share a log entry.

        If this server becomes unusable, the callers of all unfinished folds get the error.
        """
        try:
            async with self._while_usable(), trio.open_nursery() as nursery:
                for fold in folds:
                    nursery.start_soon(self._write_fold, fold)
        except (Unavailable, Indeterminate) as error:
            for fold in folds:
                fold.fail_if_unfinished(error)
        self._pending_renewals -= sum(fold.size for fold in folds)
        self._ticks_in_flight -= 1
        self._set_timer()

    async def _write_fold(self, fold: _Fold) -> None:
        """Write a fold's batches concurrently, and wake its callers."""
        async with trio.open_nursery() as nursery:
            for batch in (fold.claims, fold.holders):
                if batch.items:
                    nursery.start_soon(self._write_batch, fold, batch)
        fold.ended.set()

    async def _write_batch(self, fold: _Fold, batch: _Batch) -> None:
        """Write one batch of a fold. Store its results in the batch, or its error in the fold."""
        try:
            renewed = await self._try_command(fold.token, batch.command, batch.items)
        except (Unavailable, Indeterminate) as error:
            fold.error = error
            return
        if renewed:
            batch.renewed = list(renewed)
        else:  # the command was rejected as a whole
            batch.renewed = [False] * len(batch.items)

    # Writing.

    async def _write_now(self, caller: Caller, command: Callable[..., Any], *args: object) -> Any:
        """Write one program's command without a fold; see `_try_command`."""
        RELAYED_HOST.set(CALLER_ADDRESS.get())  # each call has its own task, and so its own context
        async with self._while_usable():
            return await self._try_command(caller.token, command, *args)

    async def _try_command(self, token: str, command: Callable[..., Any], *args: object) -> Any:
        """Apply a command and return its result, or `None` if the servers reject the command.

        The reason is dropped, because the program then sends the command itself and gets the error.
        `Unavailable` and `Indeterminate` are raised as usual.
        """
        try:
            return await self._servers.with_token(token).do(command, *args)
        except (Unavailable, Indeterminate):
            raise
        except (QuorumError, TypeError, ValueError):
            return None

    @asynccontextmanager
    async def _while_usable(self) -> AsyncIterator[None]:
        """Fail a write before its timeout if this server falls behind, so the program can move on.

        If this server is already behind, `HomeRoute` sends the write to another server. That write
        gets `FORWARD_SECONDS`, because this server may hear the others without reaching them.
        Slowness alone never aborts a write at a server that is current.

        Raises:
            NoLeader: this server is not running, or has had no contact with a leader for some time.
            Indeterminate: this server has fallen behind during the write.

        """
        server = self._server()
        if server is None:
            raise NoLeader("this server has not joined the Raft cluster yet")
        _require_leader(server)
        monitor = partial(_raise_when_unusable, server, was_behind=server.is_behind)
        async with background_tasks() as nursery:
            nursery.start_soon(monitor)
            yield


async def _raise_when_unusable(server: RunningServer, *, was_behind: bool) -> None:
    """Poll a server during a write, and raise once the write is unlikely to succeed there."""
    forward_deadline = trio.current_time() + FORWARD_SECONDS
    while True:
        await trio.sleep(HEALTH_CHECK_SECONDS)
        _require_leader(server)
        if server.is_behind and not was_behind:
            raise Indeterminate("the server fell behind during the write")
        if server.is_behind and trio.current_time() >= forward_deadline:
            raise NoLeader(server.problem())


def _require_leader(server: RunningServer) -> None:
    """Raise `NoLeader` if a server has had no leader for longer than an ordinary election."""
    if server.is_behind and server.raft.leader is None:
        raise NoLeader(server.problem())
