"""The autopilot task, which monitors the servers and changes the Raft configuration.

The leader applies the rules in `catalog._cluster.autopilot` on election, on gossip changes and
periodically. Operator requests take the same lock, so changes never overlap.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from logging import ERROR, INFO, WARNING
from typing import TypeVar

import trio
from attrs import Factory, define, evolve

import quorum
from catalog._cluster.agent_info import MemberHealth
from catalog._cluster.autopilot import (
    Decision,
    GossipStatus,
    HealthTracker,
    ServerState,
    decide,
    without,
)
from catalog._cluster.config.autopilot import ActiveAutopilotConfig
from catalog._cluster.leader_task import check_leader, repeat_while_leading
from catalog._cluster.log import log_event
from catalog._cluster.members import KnownAgents
from catalog._cluster.metadata import KnownAgent
from catalog._cluster.reports import HealthReport, Peer, PeersReport, ServerHealth
from catalog._cluster.rpc.connections import Connections
from catalog._cluster.rpc.offers import Method
from catalog._cluster.status import ADDRESS_TAKEN, AgentStatus
from catalog.errors import QuorumError, Unavailable
from catalog.limits import SERVERS_MAX
from quorumkit._errors import reason_of
from quorumkit._net.addresses import format_address
from quorumkit._tasks.outage import Outage

T = TypeVar("T")

CHANGE_SECONDS_MAX = 10.0
"""The timeout for a change of the configuration, after which its outcome is unknown."""
TRANSFER_SECONDS_MAX = 5.0
"""The timeout for a transfer of leadership."""
CALL_SECONDS_MAX = 2.0
"""The timeout for a call to another server."""
QUORUM_LOSS_CHECK_SECONDS = 5.0
"""Interval at which a server looks for a lasting reason why it has no leader."""
NO_RESPONSE = "does not respond"


@define(eq=False)
class Autopilot:
    """Adapts the Raft configuration to the servers of the cluster."""

    _server: quorum.Server
    _agents: KnownAgents
    _connections: Connections
    _own_status: AgentStatus
    active: Callable[[], Awaitable[ActiveAutopilotConfig]]
    """Returns the thresholds that are in use."""
    _change_lock: trio.Lock = Factory(trio.Lock)
    _tracker: HealthTracker = Factory(HealthTracker)
    _tracked_term: int = 0
    """The term of the measurements in `_tracker`."""
    _started_at: float = Factory(trio.current_time)
    _leader_lost_at: float | None = None
    """When this server last lost its leader, if it ever has."""
    _voter_outages: dict[str, Outage] = Factory(dict)
    """The voters that were dead at the last check."""

    def __attrs_post_init__(self) -> None:
        self._server.amend_statistics = self._amend_statistics

    async def run(self) -> None:
        """Apply the rules whenever this server leads, and log why it has no leader otherwise."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._watch_leader_changes)
            nursery.start_soon(self._log_quorum_loss)
            nursery.start_soon(self._watch_exclusion)
            await repeat_while_leading(
                self._server, self._converge, wait_change=self._agents.wait_change
            )

    async def _watch_leader_changes(self) -> None:
        """Record the time whenever this server loses its leader, so that `outage` can report it."""
        role_state = None
        with suppress(quorum.Stopped):
            while True:
                had_leader = role_state is not None and role_state.leader is not None
                role_state = await self._server.wait_role_change(role_state)
                if had_leader and role_state.leader is None:
                    self._leader_lost_at = trio.current_time()

    async def _log_quorum_loss(self) -> None:
        """Log an error while there is no leader because a majority has lost its data.

        Raft cannot detect this situation; only gossip shows it.
        """
        outage = Outage()
        while True:
            with trio.move_on_after(QUORUM_LOSS_CHECK_SECONDS):
                await self._agents.wait_change()
            problem = self._describe_quorum_loss()
            if problem is None:
                outage.ended()
            elif outage.failed(problem, trio.current_time()):
                text = "%(server)s reports that %(reason)s"
                log_event(
                    ERROR, "autopilot_blocked", text, server=self._server.name, reason=problem
                )

    async def _watch_exclusion(self) -> None:
        """While this server has no leader, ask the others whether their leader excludes it.

        The excluded server must ask. If the leader pushed the reason instead, anybody could make
        this server log arbitrary messages.
        """
        while True:
            await trio.sleep(QUORUM_LOSS_CHECK_SECONDS)
            reason = await self._ask_why_excluded()
            if reason and reason != self._own_status.last_exclusion:
                log_event(ERROR, "excluded", "the leader reports that %(reason)s", reason=reason)
            self._own_status.last_exclusion = reason

    async def _ask_why_excluded(self) -> str:
        """Return the first reason that another server gives for excluding this one.

        The result is empty if no server gives a reason, or as soon as this server has a leader.
        """
        me = self._server.name
        others = [name for name in self._agents.servers if name != me]
        for name in others:
            if self._server.leader is not None:
                break
            if reason := await self._call_server(name, AgentStatus.why_excluded, me):
                return reason
        return ""

    # For `catalog._cluster.operator`.

    async def remove(self, name: str) -> int:
        """Remove a server from the Raft configuration; return the index of the new configuration.

        Raises:
            NotLeader: this server is not the leader.
            ValueError: the server is not in the configuration, or is the only voter.
            Unavailable: Raft refuses the change for now.
            Indeterminate: the change was not confirmed in time.

        """
        check_leader(self._server)
        async with self._change_lock:
            members = self._members
            if name not in members.everyone:
                raise ValueError(
                    f"the Raft configuration has no server named {name!r}; its servers are: "
                    f"{', '.join(members.everyone)}"
                )
            remaining = without(members, name)
            if not remaining.voters:
                raise ValueError(f"{name} is the only voter, so it cannot be removed")
            text = "%(server)s removes %(peer)s at the request of an operator"
            log_event(WARNING, "peer_removed", text, server=self._server.name, peer=name)
            return await self._change_members(remaining)

    async def transfer(self, to: str | None = None) -> str:
        """Transfer leadership to the voter `to`, by default the `successor`; return its name.

        Raises:
            NotLeader: this server is not the leader.
            ValueError: `to` is not a voter.
            Unavailable: there is no successor, or the transfer was refused or timed out.

        """
        check_leader(self._server)
        successor = self.successor() if to is None else to
        if successor is None:
            raise Unavailable("no other voter can take over: none is alive with a consistent state")
        voters = self._members.voters
        if successor not in voters:
            raise ValueError(f"{successor!r} is not a voter; the voters are: {', '.join(voters)}")
        try:
            with trio.fail_after(TRANSFER_SECONDS_MAX):
                await self._server.transfer_leadership(successor)
        except (quorum.errors.ChangeRefused, trio.TooSlowError) as error:
            raise Unavailable(
                f"leadership was not transferred to {successor}: {reason_of(error)}"
            ) from error
        return successor

    async def hand_over(self) -> None:
        """Transfer leadership if this server leads and has a `successor`; only log a failure."""
        if self._server.is_leader and self.successor():
            try:
                await self.transfer()
            except QuorumError as error:
                text = "%(server)s could not transfer leadership: %(error)s"
                log_event(INFO, "transfer_failed", text, server=self._server.name, error=str(error))

    def successor(self) -> str | None:
        """Return the best next leader, or `None` if there is no candidate.

        This is the live voter with the longest log, among those whose state has not diverged.
        """
        statistics = self._server.statistics()
        live_voters = set(statistics.members.voters) & self._agents.servers.keys()
        eligible = live_voters.difference(statistics.diverged)
        candidates = [(index, name) for name, index in statistics.match if name in eligible]
        if not candidates:
            return None
        _, name = max(candidates)
        return name

    def peers(self) -> PeersReport:
        """Return the Raft configuration that this server has."""
        statistics = self._server.statistics()
        members = statistics.members
        peers = tuple(
            Peer(
                name,
                self._address(name),
                voter=members.is_voter(name),
                leader=name == statistics.leader,
            )
            for name in members.everyone
        )
        return PeersReport(statistics.members_index, peers)

    async def health(self) -> HealthReport:
        """Return the health of all servers, as this server sees it."""
        config = (await self.active()).config
        # A server that is promoted during the measurement has answered as a learner, so it is not
        # counted as a healthy voter yet.
        measured_voters = set(self._members.voters)
        problems = await self._probe_servers()
        statistics = self._server.statistics()
        members = statistics.members
        servers = tuple(
            self._server_health(name, problem, statistics)
            for name, problem in problems.items()
            if name in members.everyone or self._is_alive(name)  # else it was removed
        )
        healthy = {server.name for server in servers if server.healthy}
        healthy_voters = healthy & measured_voters & set(members.voters)
        majority = len(members.voters) // 2 + 1
        return HealthReport(
            healthy=not self._agents.conflicting and healthy.issuperset(members.everyone),
            failure_tolerance=len(healthy_voters) - majority,
            tolerance_expected=_expected_tolerance(len(members.everyone), config.voters_min),
            servers=servers,
            conflicting=self._agents.conflicting,
        )

    def _server_health(
        self, name: str, problem: str, statistics: quorum.lowlevel.Statistics
    ) -> ServerHealth:
        """Return the report on one server. `problem` is empty if its probe found none."""
        now = trio.current_time()
        changed_at = self._tracker.since(name)
        stable_seconds = 0.0
        if self._server.is_leader and changed_at is not None:
            stable_seconds = now - changed_at

        match_indexes = dict(statistics.match) | {self._server.name: statistics.last_index}
        contact_times = dict(statistics.contacts) | {self._server.name: now}
        match_index = match_indexes.get(name)
        # Until a server has answered, its contact time is only when the leader began to send.
        has_answered = match_index is not None and match_index > 0

        if problem and self._is_dead_voter(name):
            problem = _describe_dead_voter(name)
        return ServerHealth(
            name=name,
            address=self._address(name),
            standing=self._gossip_status(name).value,
            leader=name == statistics.leader,
            voter=statistics.members.is_voter(name),
            learner=name in statistics.members.learners,
            healthy=not problem,
            stable=stable_seconds,
            contact=now - contact_times[name] if has_answered else None,
            last_index=match_index,
            term=statistics.term if has_answered else None,
            problem=problem,
        )

    def outage(self) -> str:
        """Describe why there is no leader: for how long, who votes, and why some cannot."""
        voter_names = ", ".join(self._members.voters) or "unknown"
        parts = [
            self._describe_time_without_leader(),
            f"voters: {voter_names}",
            self._describe_missing_votes(),
        ]
        diagnosis = self._describe_quorum_loss() or self._own_status.exclusion
        if diagnosis:
            parts.append(diagnosis)
        return "; ".join(parts)

    def _describe_time_without_leader(self) -> str:
        """Say for how long there has been no leader, as far as this server knows."""
        no_leader = "the servers have had no leader"
        if self._server.leader is not None:  # Raft has not noticed the outage yet
            return f"{no_leader} that a majority confirms"
        now = trio.current_time()
        if self._leader_lost_at is None:
            return f"{no_leader} since this one started {now - self._started_at:.0f} s ago"
        return f"{no_leader} for {now - self._leader_lost_at:.0f} s"

    def _describe_missing_votes(self) -> str:
        """List the voters that cannot vote, each with the reason."""
        reasons = {name: self._why_cannot_vote(name) for name in self._members.voters}
        problems = [f"{name} {reason}" for name, reason in reasons.items() if reason]
        if not problems:
            return "all of them respond, so they should elect one soon"
        return ", ".join(problems)

    def _amend_statistics(
        self, statistics: quorum.lowlevel.Statistics
    ) -> quorum.lowlevel.Statistics:
        """Add the facts that `quorum.health` needs, but that only the autopilot and gossip know."""
        lost = statistics.lost
        if not lost and not statistics.leader:
            lost = self._majority_without_data(statistics.members)
        return evolve(
            statistics,
            # True even with `SERVERS_MAX` voters, because a learner may replace a lost one.
            promotes_learners=True,
            lost=lost,
            removed=statistics.removed or self._agents.is_foreign(self._agents.me),
        )

    def _describe_quorum_loss(self) -> str | None:
        """Return the diagnosis and the remedy if a majority has lost its data."""
        from quorum import health  # noqa: PLC0415 - a client agent does not load Raft

        lost = self._majority_without_data(self._members)
        return health.describe_loss(lost) if lost else None

    def _majority_without_data(self, members: quorum.lowlevel.Members) -> tuple[str, ...]:
        """Return the voters that are back with empty disks, if the others are not a majority."""
        empty_voters = tuple(
            name
            for name in members.voters
            if self._is_alive(name) and not self._servers[name].metadata.in_raft
        )
        others_are_majority = 2 * len(empty_voters) < len(members.voters)
        is_bootstrapping = not members.cluster_id  # then no voter has had any data to lose
        if others_are_majority or is_bootstrapping:
            return ()
        return empty_voters

    def _why_cannot_vote(self, name: str) -> str:
        """Return why a voter cannot vote according to gossip, or an empty string if it can."""
        status = self._gossip_status(name)
        if status is GossipStatus.ALIVE or name == self._server.name:
            # Raft notices a failure some seconds before gossip does.
            is_silent = name in self._server.statistics().silent
            return NO_RESPONSE if is_silent else ""
        if status is GossipStatus.LEFT:
            return "has left"
        if self._is_alive(name):
            return "has lost its data"
        return NO_RESPONSE

    # Measuring and deciding.

    async def _converge(self) -> float:
        """Make changes until none is needed; return the seconds until the next check."""
        while self._server.is_leader:
            config = (await self.active()).config
            problems = await self._probe_servers()
            compatible = await self._compatible_non_voters(problems)
            async with self._change_lock:
                states = self._server_states(problems, compatible)
                decision = decide(self._members, states, config)
                if decision is None:
                    break
                self._log_decision(decision)
                await self._change_members(decision.members)
        self._log_dead_voters()
        active = await self.active()
        return active.config.interval

    def _log_decision(self, decision: Decision) -> None:
        """Log a change before it is made; as a warning if it removes a lost server."""
        removed = set(self._members.everyone) - set(decision.members.everyone)
        removes_lost = any(self._gossip_status(name) is GossipStatus.LOST for name in removed)
        level = WARNING if removes_lost else INFO
        log_event(level, "autopilot", "autopilot: %(change)s", change=decision.reason)

    def _log_dead_voters(self) -> None:
        """Warn about each dead voter, because only an operator can tell whether it will return."""
        silent = self._server.statistics().silent
        dead = sorted(name for name in silent if self._is_dead_voter(name))
        # Keep the outages that continue, because they rate-limit the warnings.
        self._voter_outages = {name: self._voter_outages.get(name, Outage()) for name in dead}
        for name, outage in self._voter_outages.items():
            reason = _describe_dead_voter(name)
            if outage.failed(reason, trio.current_time()):
                text = "autopilot: the voter %(peer)s %(reason)s"
                log_event(WARNING, "voter_dead", text, peer=name, reason=reason)

    async def _probe_servers(self) -> dict[str, str]:
        """Ask all servers whether they are ready, and record the results in the health tracker.

        Return the problem of each server by name, which is an empty string if it is healthy.
        """
        from quorum import health  # noqa: PLC0415 - a client agent does not load Raft

        members = self._members
        names = sorted({*members.everyone, *self._servers})
        problems = dict.fromkeys(names, "")

        async def ask(name: str) -> None:
            reason = self._why_cannot_vote(name) or await self._probe_readiness(name)
            awaits_promotion = reason == health.NO_VOTE and name not in members.voters
            if not awaits_promotion:
                problems[name] = reason

        async with trio.open_nursery() as nursery:
            for name in problems:
                nursery.start_soon(ask, name)
        self._record_health(problems)
        return problems

    def _record_health(self, problems: Mapping[str, str]) -> None:
        """Tell the tracker which servers are healthy. Its measurements restart in each term."""
        if self._server.term != self._tracked_term:
            self._tracked_term = self._server.term
            self._tracker = HealthTracker()
        health = {name: not problem for name, problem in problems.items()}
        self._tracker.note(health, now=trio.current_time())

    async def _probe_readiness(self, name: str) -> str:
        """Return why a server is not ready, or an empty string if it is."""
        if name == self._server.name:
            return self._own_status.why_not_ready()
        reason = await self._call_server(name, AgentStatus.ready, name)
        return NO_RESPONSE if reason is None else reason

    async def _call_server(self, name: str, method: Method[..., T], *args: object) -> T | None:
        """Call another server; return `None` if it is unknown or does not answer."""
        server = self._servers.get(name)
        if server is None:
            return None
        with trio.move_on_after(CALL_SECONDS_MAX), suppress(QuorumError):
            return await self._connections.call(server.address, method, *args)
        return None

    async def _compatible_non_voters(self, problems: Mapping[str, str]) -> set[str]:
        """Return the non-voting servers that support all of the voters' commands.

        Any other server would make the cluster refuse the commands that it lacks, even as a
        learner. The reason for excluding it is logged, and is stored for `why_excluded`.

        `problems` is the result of `_probe_servers`. Servers that do not respond are left out.
        """
        voters = self._members.voters
        candidates = [
            name
            for name, problem in problems.items()
            if name not in voters and problem != NO_RESPONSE
        ]
        required = await self._commands_of_all_voters() if candidates else set()
        compatible: set[str] = set()
        exclusions: dict[str, str] = {}
        for name in filter(self._is_alive, candidates):
            commands = await self._call_server(name, AgentStatus.commands)
            if commands is None:
                continue
            if missing := required.difference(commands):
                exclusions[name] = _describe_missing_commands(name, missing)
                self._log_new_exclusion(name, exclusions[name])
            else:
                compatible.add(name)
        self._own_status.excluded_servers = exclusions
        return compatible

    def _log_new_exclusion(self, name: str, reason: str) -> None:
        """Log why a server is excluded, unless the previous check found the same reason."""
        if reason != self._own_status.excluded_servers.get(name):
            log_event(ERROR, "commands_missing", "autopilot: %(reason)s", reason=reason)

    async def _commands_of_all_voters(self) -> set[str]:
        """Return the commands that all voters have.

        Voters that run this server's release have its commands, so only the others are asked. A
        voter that does not answer is ignored.
        """
        statistics = self._server.statistics()
        common = set(self._own_status.command_names)
        for name in statistics.other_releases:
            if name not in statistics.members.voters:
                continue
            if commands := await self._call_server(name, AgentStatus.commands):
                common.intersection_update(commands)
        return common

    def _server_states(
        self, problems: Mapping[str, str], compatible: set[str]
    ) -> dict[str, ServerState]:
        """Combine the views of gossip, Raft and the health probes, as input for `decide`.

        Args:
            problems: the result of `_probe_servers`.
            compatible: the result of `_compatible_non_voters`.

        """
        now = trio.current_time()
        tracker = self._tracker
        statistics = self._server.statistics()
        contact_times = dict(statistics.contacts)
        unresponsive = {
            name
            for name, problem in problems.items()
            if problem.endswith((NO_RESPONSE, ADDRESS_TAKEN))
        }
        names = sorted({*statistics.members.everyone, *self._servers})
        return {
            name: ServerState(
                self._gossip_status(name),
                healthy=tracker.healthy(name),
                stable=tracker.stable(name, now=now),
                silent=name in statistics.silent,
                seconds_since_contact=now - contact_times.get(name, now),
                is_responsive=name not in unresponsive,
                is_missing_commands=name not in compatible,
            )
            for name in names
        }

    @property
    def _servers(self) -> Mapping[str, KnownAgent]:
        """The servers of this data centre, including failed ones."""
        datacenter = self._agents.me.metadata.datacenter
        return {
            name: agent
            for name, agent in self._agents.present.items()
            if agent.server and agent.metadata.datacenter == datacenter
        }

    def _gossip_status(self, name: str) -> GossipStatus:
        """Return a server's state in gossip. A live one without our data counts as lost."""
        agent = self._servers.get(name)
        if agent is None:
            return GossipStatus.UNKNOWN
        if agent.health is MemberHealth.LEFT:
            return GossipStatus.LEFT
        has_our_data = agent.metadata.in_raft and not self._agents.is_foreign(agent)
        return GossipStatus.ALIVE if agent.alive and has_our_data else GossipStatus.LOST

    def _is_alive(self, name: str) -> bool:
        return name in self._servers and self._servers[name].alive

    def _is_dead_voter(self, name: str) -> bool:
        is_other_voter = name in self._members.voters and name != self._server.name
        return is_other_voter and not self._is_alive(name)

    def _address(self, name: str) -> str:
        """Return a server's `host:port`, or an empty string if gossip does not know it."""
        agent = self._agents.known.get(name)
        return "" if agent is None else format_address(agent.address)

    # Changing the configuration.

    @property
    def _members(self) -> quorum.lowlevel.Members:
        return self._server.statistics().members

    async def _change_members(self, members: quorum.lowlevel.Members) -> int:
        """Change the configuration; return the index of the new one.

        Raises:
            Unavailable: Raft refuses the change for now.
            Indeterminate: the change was not confirmed within `CHANGE_SECONDS_MAX`.

        """
        current_index = self._server.statistics().members_index
        try:
            with trio.fail_after(CHANGE_SECONDS_MAX):
                return await self._server.change_members(members, expected=current_index)
        except quorum.errors.ChangeRefused as error:
            raise Unavailable(f"the servers cannot be changed now: {error.reason}") from error
        except trio.TooSlowError:
            raise quorum.Indeterminate(
                f"the change of servers was not confirmed within {CHANGE_SECONDS_MAX:g} s"
            ) from None


def _expected_tolerance(server_count: int, voters_min: int) -> int:
    """Return how many failures a cluster should tolerate once all expected servers are voters."""
    expected_servers = max(voters_min, server_count)
    voters = min(expected_servers, SERVERS_MAX)
    if voters == 2:
        return 1  # two voters tolerate none, and should always be reported as too few
    return (voters - 1) // 2


def _describe_dead_voter(name: str) -> str:
    return f"{NO_RESPONSE}: start it, or run `catalog operator remove {name}` if it will not return"


def _describe_missing_commands(name: str, commands: set[str]) -> str:
    first, *others = sorted(commands)
    more = f" and {len(others)} more" if others else ""
    return (
        f"{name} lacks the command {first!r}{more}, which all voters have, so it is not admitted: "
        f"start it with their class and release, or as a client agent"
    )
