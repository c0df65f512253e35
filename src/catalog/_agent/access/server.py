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
from typing import Any, Final, cast
from uuid import uuid4

import trio
from attrs import evolve

import quorum
from catalog._agent.access.buckets import Comparer, Difference, Digests, last_change
from catalog._agent.access.enforcement import EnforcementFollower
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
from catalog._registry.access.part import OWN_CLUSTER, PRIMARY_CLUSTER, Tokens
from catalog._registry.access.values import AccessRows, Enforcement, Mode, Token, mode_of
from catalog._registry.calls import Reply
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

RETRY_SECONDS = 0.5
RESET_FILE: Final = "acl-bootstrap-reset"
"""To allow another bootstrap, write the last one's index to this file in the leader's directory."""
FIRST_REPLICATION_SECONDS: Final = 2.0
"""The longest time for which a secondary data centre without any tokens holds back its callers."""
MIRROR_SECONDS: Final = 60.0
"""The longest wait for a change in the primary data centre; then all rows are compared again."""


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
        self._authorizer = authorizer
        self._agents = membership.agents
        self._enforcement = enforcement
        self._operator = membership.operator
        self._connections = membership.network.connections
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

        Raises `Denied` if already bootstrapped. The message explains how to reset.
        """
        token = self._new_token(secret or str(uuid4()), "Bootstrap Token (Global Management)")
        if primary := await self._primary_datacenter():
            call = call_of(AccessServer.bootstrap, (secret,), {}, "", primary)
            token = cast("Token", await self._call_datacenter(call))
            await self._enforcement.servers.with_token(token.secret).wait_copied(token.accessor)
            return token
        if forward and (leader := await self._other_leader(caller)):
            call = call_of(AccessServer.bootstrap, (secret,), {"forward": False})
            return cast("Token", await self._connections.send(leader, call))
        return await self._bootstrap_locally(token)

    @offered(to_anyone=True, any_datacenter=True)
    async def replication(self, caller: Caller, *, forward: bool = True) -> ReplicationStatus:
        """Return the status of token replication from the primary data centre."""
        if not (primary := await self._primary_datacenter()):
            return ReplicationStatus()
        if forward and (leader := await self._other_leader(caller)):
            call = call_of(AccessServer.replication, (), {"forward": False})
            return cast("ReplicationStatus", await self._connections.send(leader, call))
        return evolve(self._replication.status, source=primary)

    @offered(to_anyone=True, servers_only=True, any_datacenter=True)
    async def export(self, _caller: Caller, after: int | None = None) -> Reply[AccessRows]:
        """Return the rows that other data centres replicate, once their index exceeds `after`."""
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
                nursery.start_soon(_retry_forever, partial(self._serve_if_safe, tokens, serve))
                await _retry_forever(partial(self._set_up, tokens))
            self._is_set_up.set()
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_retry_forever, partial(self._record_cluster_id, tokens))
                nursery.start_soon(_retry_forever, partial(self._share_gossip_services, tokens))
                nursery.start_soon(_retry_forever, partial(self._follow_restores, replica, tokens))
                nursery.start_soon(
                    _retry_forever, partial(_serve_after_first_replication, tokens, serve)
                )
                await repeat_while_leading(
                    replica.server,
                    partial(self._run_leader_tasks, tokens),
                    wait_change=trio.sleep_forever,
                )
        finally:
            self._servers = None

    async def _wait_for_change(self, after: int | None) -> None:
        """Hold a secondary data centre's call until the index of the rows exceeds `after`."""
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
        """Return the leader's address, unless this agent leads."""
        peers = (await self._operator.peers(caller)).peers
        leader = next((peer.name for peer in peers if peer.leader), "")
        return None if leader == self._config.name else self._agents.servers.get(leader)

    def _require_local_server(self) -> Servers:
        if self._servers is None:
            raise NoLeader("this agent is no running server")
        return self._servers

    def _new_token(self, secret: str, description: str) -> Token:
        return Token(str(uuid4()), secret, description, created=self._authorizer.wall_clock())

    async def _bootstrap_locally(self, token: Token) -> Token:
        servers = self._require_local_server()
        directory = self._config.data_dir
        if not self._enforcement.value.enabled:
            raise AccessDisabled(DISABLED)
        # The configured token counts as a bootstrap, and must not come second.
        with trio.move_on_after(self._config.timeout):
            await self._is_set_up.wait()
        if not self._is_set_up.is_set():
            raise NoLeader("this server is still turning on access control: try again")
        path = directory and directory / RESET_FILE
        reset = None if path is None else await trio.to_thread.run_sync(_read_reset_index, path)
        try:
            await servers.read(Tokens.check_bootstrap, reset)  # so that a refusal writes nothing
            created = await servers.do(Tokens.bootstrap, token, reset)
        except Refused as refusal:
            raise Denied(f"Permission denied: {refusal.detail}") from None
        if path and reset is not None:
            await trio.to_thread.run_sync(path.unlink)
        source = CALLER_ADDRESS.get() or "this agent"
        text = "access control was bootstrapped from %(source)s: token %(accessor)s"
        log_event(WARNING, "acl_bootstrapped", text, source=source, accessor=token.accessor)
        return created

    # The start of a server.

    async def _wait_until_acl_needed(
        self, tokens: quorum.Replica[Tokens], serve: Callable[[], None]
    ) -> None:
        """Serve everybody while nothing suggests that the cluster has access control."""
        enforcement = self._enforcement

        async def check_replica(query: Callable[..., Awaitable[bool]]) -> None:
            if await query(_has_acl_mode):  # after a restore, no agent may know of it yet
                enforcement.suspect()

        with trio.move_on_after(self._config.raft.election_timeout), suppress(QuorumError):
            await check_replica(tokens.read_stale)
        if not (enforcement.value.enabled or enforcement.is_in_doubt):
            serve()
        async with background_tasks() as nursery:
            nursery.start_soon(_retry_forever, partial(check_replica, tokens.read))
            await enforcement.wait_needed()

    async def _serve_if_safe(
        self, tokens: quorum.Replica[Tokens], serve: Callable[[], None]
    ) -> None:
        """Serve stale reads without a leader, unless the replica may be too old to check them."""
        async for own in tokens.watch(Tokens.enforcement):
            is_strictest = own.enabled and own.default_policy == "deny" and not own.report_only
            is_expected = own == self._enforcement.value and not self._enforcement.is_in_doubt
            if (is_strictest or is_expected) and not await tokens.read_stale(
                _awaits_first_replication
            ):
                serve()
                return

    async def _set_up(self, tokens: quorum.Replica[Tokens]) -> None:
        """Give a new cluster its first mode, and create the configured management token."""
        configured = self._enforcement.configured
        datacenter = self._config.datacenter
        stored, current_mode, written_in = await tokens.read(_mode_and_origin)
        cluster_id = tokens.server.statistics().cluster_id
        target_mode = current_mode
        if stored is None or stored.datacenter != datacenter:
            target_mode = _merge_strictest(configured, current_mode)
        elif split_id(cluster_id)[1] and written_in != cluster_id:
            # A backup or a recovery may have brought back a mode that was tightened since.
            target_mode = _merge_strictest(current_mode, configured)
        has_no_copy = await tokens.read(_awaits_first_replication)
        if has_no_copy and (configured_primary := self._config.acl.primary_datacenter):
            # After a wrong name, no management token would ever arrive to correct it with.
            target_mode = evolve(
                target_mode,
                primary_datacenter="" if configured_primary == datacenter else configured_primary,
            )
        mode = mode_of(target_mode, datacenter)
        if target_mode.enabled and (target_mode != current_mode or mode != stored):
            await tokens.do(Tokens.set_mode, mode, None if mode.primary else self._initial_token())
            text = "this server's settings have set access control to %(mode)s"
            log_event(INFO, "acl_set_up", text, mode=str(target_mode))
        await self._create_initial_token(tokens)

    async def _record_cluster_id(self, tokens: quorum.Replica[Tokens]) -> None:
        """Record that the mode was reviewed after the last recovery, so that this happens once."""
        stored, _, written_in = await tokens.read(_mode_and_origin)
        cluster_id = tokens.server.statistics().cluster_id
        if stored is not None and split_id(cluster_id)[1] and written_in != cluster_id:
            await self._require_local_server().do(Tokens.note_cluster, OWN_CLUSTER, cluster_id)

    async def _share_gossip_services(self, tokens: quorum.Replica[Tokens]) -> None:
        """Replicate this setting. The last server to start wins, so an edit can be rolled out."""
        acl = self._config.acl
        if acl.enabled and acl.gossip_services != await tokens.read(Tokens.gossip_services):
            await self._require_local_server().do(Tokens.set_gossip_services, acl.gossip_services)

    async def _follow_restores(
        self, replica: quorum.Replica[Any], tokens: quorum.Replica[Tokens]
    ) -> None:
        indexes: quorum.Replica[Indexes] = replica.part(lambda registry: registry.indexes)
        async for _ in indexes.watch(lambda it: it.floors.get("recovery")):
            await self._create_initial_token(tokens)

    def _initial_token(self) -> Token | None:
        secret = self._config.acl.initial_management
        return self._new_token(secret, "Initial Management Token") if secret else None

    async def _create_initial_token(self, tokens: quorum.Replica[Tokens]) -> None:
        if (token := self._initial_token()) is None:
            return
        is_due, last_bootstrap = await tokens.read(_lacks_token, quorum.caller_of(token.secret))
        if is_due:
            with suppress(Refused):  # another server was faster
                await tokens.do(Tokens.bootstrap, token, last_bootstrap)

    # The leader's work.

    async def _run_leader_tasks(self, tokens: quorum.Replica[Tokens]) -> float:
        """Do the work of a primary or a secondary data centre, until that role changes."""
        sources = tokens.watch(_source_of_tokens)
        name, source_id = await anext(sources)
        async with background_tasks() as nursery:
            if name:
                primary = Primary(
                    name,
                    partial(self._call_primary, name, AccessServer.export),
                    partial(self._call_primary, name, AccessServer.difference),
                    partial(self._fetch_cluster_id, name),
                )
                nursery.start_soon(
                    self._replication.run, primary, self._require_local_server(), source_id
                )
            else:
                nursery.start_soon(_retry_forever, partial(self._delete_expired, tokens))
            await anext(sources)
        return 0.0

    async def _call_primary(self, name: str, method: Callable[..., Any], *args: object) -> Any:
        return await self._call_datacenter(call_of(method, args, {}, "", name))

    async def _fetch_cluster_id(self, datacenter: str) -> str:
        info: AgentInfo = await self._call_primary(datacenter, AgentStatus.info)
        return split_id(info.epoch or "")[0]

    async def _delete_expired(self, tokens: quorum.Replica[Tokens]) -> None:
        results = tokens.watch(_first_to_expire)
        expires = inf
        accessor = ""
        while True:
            with trio.move_on_after(max(0.0, expires - self._authorizer.wall_clock())):
                expires, accessor = await anext(results)
            if self._authorizer.has_expired(expires):
                with suppress(Refused):  # it has just been deleted
                    await tokens.do(Tokens.delete_token, accessor)
                expires = inf


async def _retry_forever(work: Callable[[], Awaitable[None]]) -> None:
    """Repeat some work until it succeeds."""
    while True:
        try:
            return await work()
        except quorum.Stopped:
            await trio.sleep_forever()  # until the server's tasks are cancelled
        except QuorumError:
            await trio.sleep(RETRY_SECONDS)


async def _serve_after_first_replication(
    tokens: quorum.Replica[Tokens], serve: Callable[[], None]
) -> None:
    """Give a new secondary data centre a moment to copy the tokens, which it would deny before."""
    with trio.move_on_after(FIRST_REPLICATION_SECONDS):
        async for is_waiting in tokens.watch(_awaits_first_replication):
            if not is_waiting:
                break
    serve()


def _merge_strictest(ours: Enforcement, other: Enforcement) -> Enforcement:
    """Merge two modes, taking the stricter value of each setting."""
    if not (ours.enabled and other.enabled):
        return other if other.enabled else ours
    return evolve(
        ours,
        default_policy="deny" if other.default_policy == "deny" else ours.default_policy,
        report_only=ours.report_only and other.report_only,
    )


def _has_acl_mode(tokens: Tokens) -> bool:
    return len(tokens.modes) > 0


def _awaits_first_replication(tokens: Tokens) -> bool:
    return bool(tokens.enforcement().primary_datacenter) and len(tokens.token_rows) == 0


def _mode_and_origin(tokens: Tokens) -> tuple[Mode | None, Enforcement, str]:
    """Return the stored ACL mode, the effective one, and the cluster ID recorded with them."""
    stored = next(iter(tokens.modes.scan().values()), None)
    return stored, tokens.enforcement(), tokens.cluster_ids.get(OWN_CLUSTER) or ""


def _source_of_tokens(tokens: Tokens) -> tuple[str, str]:
    return tokens.enforcement().primary_datacenter, tokens.cluster_ids.get(PRIMARY_CLUSTER) or ""


def _lacks_token(tokens: Tokens, key: str) -> tuple[bool, int | None]:
    """Return whether this data centre should have a token but lacks it, and the reset index."""
    manages_tokens = _has_acl_mode(tokens) and not tokens.enforcement().primary_datacenter
    return manages_tokens and key not in tokens.token_rows, tokens.bootstraps.get("")


def _first_to_expire(tokens: Tokens) -> tuple[float, str]:
    rows = tokens.token_rows.scan().values()
    expiries = [(token.expires, token.accessor) for token in rows if token.expires is not None]
    return min(expiries, default=(inf, ""))


def _read_reset_index(path: Path) -> int | None:
    """Return the number in a file; `None` if the file is missing or invalid."""
    try:
        return int(path.read_text(encoding="utf-8").strip())
    except (OSError, ValueError):
        return None
