"""A running server: the replica of the registry, and the work that only its leader does."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from logging import ERROR, WARNING
from math import inf
from typing import Any, Final

import trio

import quorum
from catalog._calls.query_cache import QueryCache
from catalog._calls.route import Handle, Route
from catalog._calls.servers import Servers, nothing
from catalog._cluster.autopilot_task import Autopilot
from catalog._cluster.leader_task import GRACE_SECONDS, repeat_while_leading
from catalog._cluster.log import log_event
from catalog._cluster.membership import FormedServer, Membership
from catalog._cluster.rpc.slots import Slots
from catalog.errors import NoLeader, QuorumError, Unavailable
from quorumkit._net.shared_listener import clients_max

FAULT_SECONDS: Final = 5.0
"""The pause after an unexpected error in an application's work for the leader."""
LAG_CHECK_SECONDS: Final = 0.5
"""The pause between two checks whether the replica is behind."""
BEHIND_SECONDS: Final = 3.0
BEHIND_ELECTION_TIMEOUTS: Final = 3
"""A replica is behind once its age exceeds both limits, so an ordinary election does not count."""
LAG_CHECKS_MIN: Final = 3
"""The number of checks that must detect the lag. After a pause of this process, such as a garbage
collection, they give the replica the time to confirm that it is current."""
NEVER: Final = -inf
"""The time of something that has not happened. Its age is infinite, which exceeds any limit."""


class RunningServer:
    """An agent's Raft server. Its tasks end with `nursery`."""

    def __init__(
        self,
        formed: FormedServer[Any],
        membership: Membership,
        registry_type: type,
        nursery: trio.Nursery,
    ) -> None:
        self.replica: quorum.Replica[Any] = formed.replica
        self.raft: quorum.Server = formed.replica.server
        self.autopilot: Autopilot = formed.autopilot
        self.nursery: trio.Nursery = nursery
        self._config = membership.config
        self._agents = membership.agents

        route = _ReplicaRoute(nursery, self.replica, self.autopilot.outage)
        self.servers: Servers = Servers(
            lambda _: route, QueryCache(nursery.start_soon), registry_type, None
        )
        """Calls this replica with the server's own authority, which needs no token."""
        full_message = f"server {self.raft.name} has {clients_max()} clients already"
        self.client_slots: Slots = Slots(clients_max(), full_message)
        """Shared by the callers at the agent's port and at its WAN port."""
        self.is_serving: bool = False
        """With access control, false until the replica enforces the cluster's mode."""

        self.is_behind: bool = False
        """True if the server may miss changes: it has no leader, is catching up, has left, or its
        disk has stalled."""
        self._fell_behind_at = NEVER
        self._last_behind_at = NEVER
        self._clock = trio.lowlevel.current_clock()  # unlike `trio.current_time`, for any thread
        self._started_at = trio.current_time()
        self._last_current_at = NEVER
        nursery.start_soon(self._monitor_lag)

    @property
    def age(self) -> float:
        """Seconds since the replica was last known to be current."""
        return self._clock.current_time() - self._last_current_at

    @property
    def was_current(self) -> bool:
        """False if the replica has not caught up since it started, or its state is incorrect."""
        return self._last_current_at != NEVER

    @property
    def knows_all_members(self) -> bool:
        """False during the server's first minute, when gossip may not know all live members."""
        return self._clock.current_time() - self._started_at >= GRACE_SECONDS

    @property
    def recent_lag(self) -> float:
        """For how many seconds the server has been behind, or 0 if it was not behind recently."""
        is_recent = trio.current_time() < self._last_behind_at + BEHIND_SECONDS
        return self._last_behind_at - self._fell_behind_at if is_recent else 0.0

    def begin_serving(self) -> None:
        """Let users call this server from now on."""
        self.is_serving = True

    def problem(self) -> str:
        """Return why this server cannot answer, or an empty string if no problem is known."""
        if self.raft.leader is None or self.is_behind:
            return self.autopilot.outage()
        return self.why_not_serving()

    def why_not_serving(self) -> str:
        """Return why users cannot call this server yet, or an empty string if they can."""
        return "" if self.is_serving else "this server is still turning on access control"

    async def serve_client(self, stream: trio.abc.Stream) -> None:
        """Serve a `quorum` client until either side closes or the task is cancelled."""
        scope = trio.CancelScope()
        ended = trio.Event()

        async def serve() -> None:
            try:
                with scope:
                    await self.replica.serve_client(stream)
            finally:
                ended.set()

        is_server_stopping = self.nursery.cancel_scope.cancel_called
        if is_server_stopping:
            return
        self.nursery.start_soon(serve)  # in the server's nursery, so that it stops with the server
        try:
            await ended.wait()
        finally:  # the caller closes the stream next, so the replica must have stopped using it
            scope.cancel()
            with trio.CancelScope(shield=True):
                await ended.wait()

    async def while_leading(
        self,
        work: Callable[[], Awaitable[float | None]],
        *,
        wait_change: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        """Run `work` repeatedly whenever this server is the leader, until cancelled.

        Args:
            work: returns the seconds until its next run, or `None` to wait for a change. It also
                runs after each election, once the replica has caught up. It is cancelled if
                leadership is lost, and retried after an error.
            wait_change: waits for a change that triggers the work; by default a membership change.

        """
        wait_change = wait_change or self._agents.wait_change
        logged_work = partial(_run_logging_errors, work)
        await repeat_while_leading(self.raft, logged_work, wait_change=wait_change)

    def repeat_work(self) -> None:
        """Trigger the leader's work, as a membership change does."""
        self._agents.wake()

    async def _monitor_lag(self) -> None:
        """Keep `age` and `is_behind` up to date, until cancelled."""
        election_seconds = BEHIND_ELECTION_TIMEOUTS * self._config.raft.election_timeout
        lag_max = max(BEHIND_SECONDS, election_seconds)
        # Counting begins before the limit, so that a steadily growing lag is reported on time.
        counting_threshold = lag_max - LAG_CHECKS_MIN * LAG_CHECK_SECONDS
        lagging_checks = 0
        while True:
            is_usable = await self._probe_replica()
            uptime = trio.current_time() - self._started_at
            lag = min(self.age, uptime)
            is_late = lag >= lag_max and lagging_checks >= LAG_CHECKS_MIN
            if lag >= counting_threshold:
                lagging_checks += 1
            else:
                lagging_checks = 0
            if is_late or not is_usable:
                self._mark_behind()
            else:
                self._mark_current()
            await trio.sleep(LAG_CHECK_SECONDS)

    async def _probe_replica(self) -> bool:
        """Update the replica's age, and return whether it is usable apart from its age.

        It is unusable if its state has diverged, if its server was removed from the cluster, or if
        it has to catch up again.
        """
        statistics = self.raft.statistics()
        is_catching_up_again = self.was_current and not statistics.caught_up
        with trio.move_on_after(LAG_CHECK_SECONDS), suppress(quorum.Stopped):
            try:
                _, age = await self.replica.read_stale_with_age(nothing)
            except quorum.errors.StateDiverged:
                self._last_current_at = NEVER
                return False
            self._last_current_at = trio.current_time() - age
        return not statistics.removed and not is_catching_up_again

    def _mark_behind(self) -> None:
        self._last_behind_at = trio.current_time()
        if self.is_behind:
            return
        self.is_behind = True
        self._fell_behind_at = self._last_behind_at
        text = (
            "server %(server)s may miss changes, because it has no contact with a leader, is "
            "catching up, or its disk is stalled; subscriptions and blocking queries go elsewhere"
        )
        log_event(WARNING, "behind", text, server=self.raft.name)

    def _mark_current(self) -> None:
        if self.is_behind:
            self.is_behind = False
            text = "server %(server)s is current again"
            log_event(WARNING, "current_again", text, server=self.raft.name)


class _ReplicaRoute(Route):
    """A route that always uses the replica in this process."""

    def __init__(
        self, nursery: trio.Nursery, replica: quorum.Replica[Any], outage: Callable[[], str]
    ) -> None:
        # This route never opens a client, and has no other server to ask for a diagnosis.
        super().__init__(nursery, connect=quorum.connect, diagnose=trio.lowlevel.checkpoint)
        self._replica = replica
        self._describe_outage = outage

    async def handle(self, *, stale: bool = False) -> Handle:  # noqa: ARG002 - see `Route`
        return self._replica

    def _fallback_error(self, error: Unavailable) -> QuorumError:  # noqa: ARG002 - see `Route`
        return NoLeader(self._describe_outage())


async def _run_logging_errors(work: Callable[[], Awaitable[float | None]]) -> float:
    """Run the leader's work once, and return the seconds until its next run.

    Unexpected errors are only logged, because they would otherwise stop each leader in turn.
    """
    try:
        seconds = await work()
    except QuorumError:
        raise  # the work is repeated
    except Exception:  # noqa: BLE001 - it is logged with its traceback
        text = "the leader's work failed, and will be retried in %(seconds)g s"
        log_event(ERROR, "work_raised", text, seconds=FAULT_SECONDS, exc_info=True)
        return FAULT_SECONDS
    if seconds is None:
        return inf  # only a change triggers the next run
    return max(0.0, seconds)
