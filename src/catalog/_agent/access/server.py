"""Server-side access control tasks, other than checking calls.

The first server whose settings enable access control writes them to the log; later settings change
nothing. Each server creates its configured management token if it is missing. The leader deletes
expired tokens, or in a secondary data centre copies the rows of the primary one.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from logging import INFO, WARNING
from math import inf
from pathlib import Path
from typing import Any, Final, NamedTuple, cast
from uuid import uuid4

import trio
from attrs import evolve

import quorum
from catalog._agent.access.buckets import Comparer, Difference, Digests, last_change
from catalog._agent.access.enforcement import EnforcementFollower, denies_by_default
from catalog._agent.access.replication import Primary, Replication, ReplicationStatus
from catalog._calls.read_options import ReadOptions
from catalog._calls.servers import Servers
from catalog._cluster.agent_info import AgentInfo
from catalog._cluster.callers import Caller
from catalog._cluster.leader_task import repeat_while_leading
from catalog._cluster.log import log_event
from catalog._cluster.membership import Membership
from catalog._cluster.rpc.offers import CALLER_ADDRESS, AgentCall, call_of, offered
from catalog._cluster.status import AgentStatus
from catalog._registry.access.authorizer import Authorizer
from catalog._registry.access.part import ONLY_KEY, OWN_CLUSTER, PRIMARY_CLUSTER, Tokens
from catalog._registry.access.values import AccessRows, Enforcement, Mode, Token, mode_of
from catalog._registry.calls import RECOVERY, Reply
from catalog._registry.indexes import Indexes
from catalog.errors import (
    DISABLED,
    AccessDisabled,
    Denied,
    NoLeader,
    QuorumError,
    Refused,
)
from quorumkit._net.addresses import Address
from quorumkit._net.cluster_ids import split_id
from quorumkit._tasks.nursery import background_tasks

RESET_FILE: Final = "acl-bootstrap-reset"
"""To allow another bootstrap, write the last one's index to this file in the leader's directory."""
FIRST_REPLICATION_SECONDS: Final = 2.0
"""How long a new secondary data centre delays its callers while it waits for the first tokens."""
MIRROR_SECONDS: Final = 60.0
"""The longest wait for a change in the primary data centre; then all rows are compared again."""


class _Expiry(NamedTuple):
    """When a token expires, in seconds since the epoch."""

    expires: float
    accessor: str


_NO_EXPIRY: Final = _Expiry(expires=inf, accessor="")
"""An expiry that never comes, for when no token has one."""


class AccessServer:
    """Token bootstrap and replication. Every agent offers the methods; servers also call `run`."""

    def __init__(
        self,
        membership: Membership,
        authorizer: Authorizer,
        enforcement: EnforcementFollower,
        ask_elsewhere: Callable[[AgentCall], Awaitable[Any]],
    ) -> None:
        self._config = membership.config
        self._agents = membership.agents
        self._operator = membership.operator
        self._connections = membership.network.connections
        self._authorizer = authorizer
        self._enforcement = enforcement
        self._call_datacenter = ask_elsewhere
        self._replication = Replication(authorizer)
        self._comparer = Comparer()
        self._is_set_up = trio.Event()
        """Set once the log has the mode, and this server's management token."""
        self._servers: Servers | None = None
        """Calls with the authority of this agent's server, while it is running."""

    @offered(to_anyone=True, repeatable=False, any_datacenter=True)
    async def bootstrap(self, caller: Caller, secret: str = "", *, forward: bool = True) -> Token:
        """Create the initial management token, with a random secret unless `secret` is given.

        A secondary data centre passes the call to its primary. Otherwise the leader answers, unless
        `forward` is false, which marks a call that has been forwarded already.

        Raises:
            Denied: the cluster is already bootstrapped. The message explains how to reset that.
            AccessDisabled: the cluster has no access control.
            Unavailable: no leader is ready to answer.

        """
        token = self._new_token(secret or str(uuid4()), "Bootstrap Token (Global Management)")
        if primary := await self._primary_datacenter():
            return await self._bootstrap_in_primary(primary, secret)
        leader = await self._other_leader(caller) if forward else None
        if leader is not None:
            call = call_of(AccessServer.bootstrap, args=(secret,), kwargs={"forward": False})
            return cast("Token", await self._connections.send(leader, call))
        return await self._bootstrap_locally(token)

    @offered(to_anyone=True, any_datacenter=True)
    async def replication(self, caller: Caller, *, forward: bool = True) -> ReplicationStatus:
        """Return the status of token replication from the primary data centre.

        The leader answers, unless `forward` is false, which marks a call that has been forwarded
        already. A data centre that manages its own tokens returns an empty status.
        """
        primary = await self._primary_datacenter()
        if not primary:
            return ReplicationStatus()
        leader = await self._other_leader(caller) if forward else None
        if leader is not None:  # only the leader replicates
            call = call_of(AccessServer.replication, args=(), kwargs={"forward": False})
            return cast("ReplicationStatus", await self._connections.send(leader, call))
        return evolve(self._replication.status, source=primary)

    @offered(to_anyone=True, servers_only=True, any_datacenter=True)
    async def export(self, _caller: Caller, after: int | None = None) -> Reply[AccessRows]:
        """Return the tokens, policies and roles that other data centres replicate.

        With `after`, first wait up to `MIRROR_SECONDS` for their index to exceed it.

        Raises:
            Denied: this agent has no `bind_wan`, and so serves no other data centre.
            NoLeader: this agent is not running a server, or its cluster has no leader.

        """
        await self._wait_for_change(after)
        return await self._require_local_server().read(Tokens.export)

    @offered(to_anyone=True, servers_only=True, any_datacenter=True)
    async def difference(
        self, _caller: Caller, digests: Digests, after: int | None = None
    ) -> Reply[Difference]:
        """Like `export`, but return only the buckets that do not match the caller's digests."""
        await self._wait_for_change(after)
        return await self._require_local_server().read(self._comparer.difference, digests)

    async def run(
        self, replica: quorum.Replica[Any], servers: Servers, serve: Callable[[], None]
    ) -> None:
        """Run the server's privileged tasks, and call `serve` once it may serve clients."""
        replica.attach(self._authorizer)
        tokens: quorum.Replica[Tokens] = replica.part(lambda registry: registry.tokens)
        self._servers = servers
        try:
            await self._wait_until_acl_needed(tokens, serve)
            async with background_tasks() as nursery:
                # The set-up needs a leader. Until there is one, serve clients only if that is safe.
                nursery.start_soon(self._retry, self._serve_if_safe, tokens, serve)
                await self._retry(self._set_up, tokens)
            self._is_set_up.set()
            await self._run_after_set_up(replica, tokens, serve)
        finally:
            self._servers = None

    async def _run_after_set_up(
        self,
        replica: quorum.Replica[Any],
        tokens: quorum.Replica[Tokens],
        serve: Callable[[], None],
    ) -> None:
        """Run the tasks that need the cluster's mode to be in the log, until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._retry, self._record_cluster_id, tokens)
            nursery.start_soon(self._retry, self._share_gossip_services, tokens)
            nursery.start_soon(self._retry, self._follow_restores, replica, tokens)
            nursery.start_soon(self._retry, _serve_after_first_replication, tokens, serve)
            leader_tasks = partial(self._run_leader_tasks, tokens)
            await repeat_while_leading(replica.server, leader_tasks, wait_change=trio.sleep_forever)

    async def _retry(self, work: Callable[..., Awaitable[None]], *args: object) -> None:
        """Repeat `work(*args)` after each `QuorumError`, until it succeeds or the server stops."""
        for pause in self._enforcement.retry_pauses():
            try:
                await work(*args)
            except quorum.Stopped:
                await trio.sleep_forever()  # until the server's tasks are cancelled
            except QuorumError:
                await trio.sleep(pause)
            else:
                return

    async def _wait_for_change(self, after: int | None) -> None:
        """Wait up to `MIRROR_SECONDS` for the index of the rows to exceed `after`; see `export`."""
        if self._config.bind_wan is None:
            raise Denied("Permission denied: this agent serves no other data centre")
        options = ReadOptions(after=after, wait=MIRROR_SECONDS)
        await self._require_local_server().query(options, last_change)

    async def _primary_datacenter(self) -> str:
        """Return the other data centre that manages the tokens; empty if there is none."""
        if self._enforcement.is_in_doubt:
            await self._enforcement.confirm()
        enforcement = self._enforcement.value
        return enforcement.primary_datacenter if enforcement.enabled else ""

    async def _other_leader(self, caller: Caller) -> Address | None:
        """Return the leader's address, or `None` if this agent leads or the address is unknown."""
        cluster = await self._operator.peers(caller)
        leader = next((peer.name for peer in cluster.peers if peer.leader), None)
        if leader is None or leader == self._config.name:
            return None
        return self._agents.servers.get(leader)

    def _require_local_server(self) -> Servers:
        if self._servers is None:
            raise NoLeader("this agent is not running a server")
        return self._servers

    def _new_token(self, secret: str, description: str) -> Token:
        accessor = str(uuid4())
        return Token(accessor, secret, description, created=self._authorizer.wall_clock())

    async def _bootstrap_in_primary(self, primary: str, secret: str) -> Token:
        """Bootstrap the primary data centre, and wait until its token has been replicated here."""
        token: Token = await self._call_primary(primary, AccessServer.bootstrap, secret)
        servers = self._enforcement.servers.with_token(token.secret)
        await servers.wait_copied(token.accessor)
        return token

    async def _bootstrap_locally(self, token: Token) -> Token:
        """Write the bootstrap token through this server, then delete the reset file, if any.

        See `bootstrap` for the errors.
        """
        servers = self._require_local_server()
        if not self._enforcement.value.enabled:
            raise AccessDisabled(DISABLED)
        await self._wait_until_set_up()  # a configured management token counts as the bootstrap
        reset_index = await self._read_reset_file()
        try:
            # Check with a read first, so that a refusal adds nothing to the Raft log.
            await servers.read(Tokens.check_bootstrap, reset_index)
            created = await servers.do(Tokens.bootstrap, token, reset_index)
        except Refused as refusal:
            raise Denied(f"Permission denied: {refusal.detail}") from None
        if self._reset_file is not None and reset_index is not None:
            await trio.to_thread.run_sync(self._reset_file.unlink)
        source = CALLER_ADDRESS.get() or "this agent"
        text = "access control was bootstrapped from %(source)s: token %(accessor)s"
        log_event(WARNING, "acl_bootstrapped", text, source=source, accessor=token.accessor)
        return created

    async def _wait_until_set_up(self) -> None:
        """Wait for `_set_up` to finish; raise `NoLeader` if it takes longer than a call may."""
        with trio.move_on_after(self._config.timeout):
            await self._is_set_up.wait()
        if not self._is_set_up.is_set():
            raise NoLeader("this server is still turning on access control: try again")

    @property
    def _reset_file(self) -> Path | None:
        directory = self._config.data_dir
        return None if directory is None else directory / RESET_FILE

    async def _read_reset_file(self) -> int | None:
        """Return the index with which an operator has allowed another bootstrap, if any."""
        if self._reset_file is None:
            return None
        return await trio.to_thread.run_sync(_read_reset_index, self._reset_file)

    # The start of a server.

    async def _wait_until_acl_needed(
        self, tokens: quorum.Replica[Tokens], serve: Callable[[], None]
    ) -> None:
        """Wait for any sign that the cluster has access control, which may never come.

        If there is no such sign at first, call `serve`, so that clients are served during the wait.
        """
        enforcement = self._enforcement

        async def look_for_stored_mode(read: Callable[..., Awaitable[bool]]) -> None:
            # After a restore, the replica may have a mode that no agent knows of yet.
            if await read(_has_acl_mode):
                enforcement.note_stored_mode()

        with trio.move_on_after(self._config.raft.election_timeout), suppress(QuorumError):
            await look_for_stored_mode(tokens.read_stale)
        may_have_acl = enforcement.value.enabled or enforcement.is_in_doubt
        if not may_have_acl:
            serve()
        async with background_tasks() as nursery:
            # The stale read may have missed a mode, so repeat it as a linearizable read.
            nursery.start_soon(self._retry, look_for_stored_mode, tokens.read)
            await enforcement.wait_needed()

    async def _serve_if_safe(
        self, tokens: quorum.Replica[Tokens], serve: Callable[[], None]
    ) -> None:
        """Call `serve` once the replica can safely authorize calls, even without a leader.

        An outdated replica could have a more permissive mode than the cluster.
        """
        async for stored in tokens.watch(Tokens.enforcement):
            is_expected = stored == self._enforcement.value and not self._enforcement.is_in_doubt
            is_mode_safe = is_expected or denies_by_default(stored)
            if is_mode_safe and not await tokens.read_stale(_awaits_first_replication):
                serve()
                return

    async def _set_up(self, tokens: quorum.Replica[Tokens]) -> None:
        """Apply this server's settings to the mode, and create the configured management token.

        The settings decide the mode of a new cluster, and can tighten that of a recovered one. They
        can also correct the primary's name until the first token has been replicated.
        """
        stored, current, recorded_id = await tokens.read(_mode_and_origin)
        is_recovered = _is_new_recovery(tokens.server, recorded_id)
        target = self._merge_configured(stored, current, is_recovered=is_recovered)
        if await tokens.read(_awaits_first_replication):
            target = self._with_configured_primary(target)
        mode = mode_of(target, self._config.datacenter)
        has_changed = target != current or mode != stored
        if target.enabled and has_changed:
            is_secondary = bool(mode.primary)  # then all tokens come from the primary
            initial_token = None if is_secondary else self._initial_token()
            await tokens.do(Tokens.set_mode, mode, initial_token)
            text = "this server's settings have set access control to %(mode)s"
            log_event(INFO, "acl_set_up", text, mode=str(target))
        await self._create_initial_token(tokens)

    def _merge_configured(
        self, stored: Mode | None, current: Enforcement, *, is_recovered: bool
    ) -> Enforcement:
        """Return the mode to use. The settings apply only to a new or a recovered data centre."""
        configured = self._enforcement.configured
        is_new_datacenter = stored is None or stored.datacenter != self._config.datacenter
        if is_new_datacenter:
            return _merge_strictest(configured, current)
        if is_recovered:  # the recovery may have brought back an older, more permissive mode
            return _merge_strictest(current, configured)
        return current

    def _with_configured_primary(self, mode: Enforcement) -> Enforcement:
        """Return the mode with the primary data centre that the settings name, if they name one.

        This lets an operator fix a wrong name before the first replication. No command could fix
        it, because no management token would ever arrive.
        """
        primary = self._config.acl.primary_datacenter
        if not primary:
            return mode
        if primary == self._config.datacenter:
            return evolve(mode, primary_datacenter="")  # the primary replicates from nobody
        return evolve(mode, primary_datacenter=primary)

    async def _record_cluster_id(self, tokens: quorum.Replica[Tokens]) -> None:
        """Store the cluster's ID after a recovery, so `_set_up` merges the settings only once."""
        stored, _, recorded_id = await tokens.read(_mode_and_origin)
        if stored is not None and _is_new_recovery(tokens.server, recorded_id):
            cluster_id = tokens.server.statistics().cluster_id
            await self._require_local_server().do(Tokens.note_cluster, OWN_CLUSTER, cluster_id)

    async def _share_gossip_services(self, tokens: quorum.Replica[Tokens]) -> None:
        """Write this server's `acl.gossip_services` to the log, if the stored list differs.

        The last server to start wins, so a rolling restart applies an edited setting.
        """
        acl = self._config.acl
        if not acl.enabled:
            return
        stored_patterns = await tokens.read(Tokens.gossip_services)
        if acl.gossip_services != stored_patterns:
            await self._require_local_server().do(Tokens.set_gossip_services, acl.gossip_services)

    async def _follow_restores(
        self, replica: quorum.Replica[Any], tokens: quorum.Replica[Tokens]
    ) -> None:
        """Create the configured management token again whenever a restored backup lacks it."""
        indexes: quorum.Replica[Indexes] = replica.part(lambda registry: registry.indexes)
        # Each restore changes this row, and so wakes the watch.
        restores = indexes.watch(lambda part: part.floors.get(RECOVERY))
        async for _ in restores:
            await self._create_initial_token(tokens)

    def _initial_token(self) -> Token | None:
        """Return a new token with the configured management secret, or `None` if there is none."""
        secret = self._config.acl.initial_management
        return self._new_token(secret, "Initial Management Token") if secret else None

    async def _create_initial_token(self, tokens: quorum.Replica[Tokens]) -> None:
        """Create the configured management token, if there is one and it is missing."""
        if (token := self._initial_token()) is None:
            return
        key = quorum.caller_of(token.secret)
        is_missing, last_bootstrap = await tokens.read(_initial_token_status, key)
        if is_missing:
            with suppress(Refused):  # another server was faster
                await tokens.do(Tokens.bootstrap, token, last_bootstrap)

    # The leader's work.

    async def _run_leader_tasks(self, tokens: quorum.Replica[Tokens]) -> float:
        """Do the work of a primary or a secondary data centre, until that role changes.

        Return the seconds until the next run, as `repeat_while_leading` expects.
        """
        sources = tokens.watch(_source_of_tokens)
        primary_name, followed_id = await anext(sources)
        async with background_tasks() as nursery:
            if primary_name:
                primary = self._primary(primary_name)
                servers = self._require_local_server()
                nursery.start_soon(self._replication.run, primary, servers, followed_id)
            else:
                nursery.start_soon(self._retry, self._delete_expired, tokens)
            await anext(sources)  # wait until the primary or its recorded cluster ID changes
        return 0.0  # start again at once, in the new role

    def _primary(self, name: str) -> Primary:
        return Primary(
            name,
            export=partial(self._call_primary, name, AccessServer.export),
            difference=partial(self._call_primary, name, AccessServer.difference),
            cluster_id=partial(self._fetch_cluster_id, name),
        )

    async def _call_primary(self, name: str, method: Callable[..., Any], *args: object) -> Any:
        call = call_of(method, args, kwargs={}, datacenter=name)
        return await self._call_datacenter(call)

    async def _fetch_cluster_id(self, datacenter: str) -> str:
        """Return a data centre's cluster ID without its recovery index; empty if it is unknown."""
        info: AgentInfo = await self._call_primary(datacenter, AgentStatus.info)
        cluster_id = info.epoch or ""
        original_id, _ = split_id(cluster_id)
        return original_id

    async def _delete_expired(self, tokens: quorum.Replica[Tokens]) -> None:
        """Delete each token when it expires, until cancelled."""
        expiries = tokens.watch(_first_to_expire)
        next_expiry = _NO_EXPIRY
        while True:
            # Wait for the next expiry, or until the watch reports a different one.
            seconds_left = max(0.0, next_expiry.expires - self._authorizer.wall_clock())
            with trio.move_on_after(seconds_left):
                next_expiry = await anext(expiries)
            if self._authorizer.has_expired(next_expiry.expires):
                with suppress(Refused):  # someone else has just deleted the token
                    await tokens.do(Tokens.delete_token, next_expiry.accessor)
                next_expiry = _NO_EXPIRY


async def _serve_after_first_replication(
    tokens: quorum.Replica[Tokens], serve: Callable[[], None]
) -> None:
    """Call `serve`, but in a new secondary data centre first wait briefly for the tokens.

    Until they have been replicated, the server would reject every token.
    """
    with trio.move_on_after(FIRST_REPLICATION_SECONDS):
        async for is_waiting in tokens.watch(_awaits_first_replication):
            if not is_waiting:
                break
    serve()


def _merge_strictest(ours: Enforcement, other: Enforcement) -> Enforcement:
    """Merge two modes, taking the stricter value of each setting.

    If both are enabled, the primary data centre is that of `ours`.
    """
    if not other.enabled:
        return ours
    if not ours.enabled:
        return other
    default_policy = "deny" if other.default_policy == "deny" else ours.default_policy
    report_only = ours.report_only and other.report_only
    return evolve(ours, default_policy=default_policy, report_only=report_only)


def _is_new_recovery(server: quorum.Server, recorded_id: str) -> bool:
    """Return whether the cluster was recovered after `recorded_id` was stored with its mode."""
    cluster_id = server.statistics().cluster_id
    _, recovery_index = split_id(cluster_id)
    was_ever_recovered = recovery_index > 0
    return was_ever_recovered and cluster_id != recorded_id


def _has_acl_mode(tokens: Tokens) -> bool:
    return len(tokens.modes) > 0


def _awaits_first_replication(tokens: Tokens) -> bool:
    is_secondary = bool(tokens.enforcement().primary_datacenter)
    return is_secondary and len(tokens.token_rows) == 0


def _mode_and_origin(tokens: Tokens) -> tuple[Mode | None, Enforcement, str]:
    """Return the stored ACL mode, the effective one, and the recorded cluster ID (or `""`)."""
    stored = next(iter(tokens.modes.scan().values()), None)  # the table has at most one row
    effective = tokens.enforcement()
    recorded_id = tokens.cluster_ids.get(OWN_CLUSTER) or ""
    return stored, effective, recorded_id


def _source_of_tokens(tokens: Tokens) -> tuple[str, str]:
    """Return the primary data centre's name and its recorded cluster ID; each may be empty."""
    primary_name = tokens.enforcement().primary_datacenter
    followed_id = tokens.cluster_ids.get(PRIMARY_CLUSTER) or ""
    return primary_name, followed_id


def _initial_token_status(tokens: Tokens, key: str) -> tuple[bool, int | None]:
    """Return whether the token with this key must be created, and the last bootstrap's index."""
    manages_tokens = _has_acl_mode(tokens) and not tokens.enforcement().primary_datacenter
    is_missing = manages_tokens and key not in tokens.token_rows
    last_bootstrap = tokens.bootstraps.get(ONLY_KEY)
    return is_missing, last_bootstrap


def _first_to_expire(tokens: Tokens) -> _Expiry:
    rows = tokens.token_rows.scan().values()
    expiries = [_Expiry(row.expires, row.accessor) for row in rows if row.expires is not None]
    return min(expiries, default=_NO_EXPIRY)


def _read_reset_index(path: Path) -> int | None:
    """Return the number in a file; `None` if the file is missing or invalid."""
    try:
        return int(path.read_text(encoding="utf-8").strip())
    except (OSError, ValueError):
        return None
