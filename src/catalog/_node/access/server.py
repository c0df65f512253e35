"""The work of servers for access control, besides checking calls.

Each server whose settings enable it writes them to the log at its start, so that all servers decide
alike. It is turned off only when gossip shows that no server has it enabled. The leader deletes
expired tokens, or in a secondary data centre copies the rows of the primary one.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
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
from catalog._callers import Caller
from catalog._cluster.leader_task import RETRY_SECONDS, repeat_while_leading
from catalog._cluster.membership import Membership
from catalog._log import log_event
from catalog._port.offers import CALLER_ADDRESS, AgentCall, call_of, offered
from catalog._registry.access.authorizer import Authorizer
from catalog._registry.access.part import Tokens
from catalog._registry.access.values import DEFAULTS, AccessRows, Mode, Token
from catalog._registry.calls import Reply
from catalog._servers.options import ReadOptions
from catalog._servers.servers import Servers
from catalog.errors import (
    DISABLED,
    AccessDisabled,
    CatalogError,
    NoLeader,
    PermissionDenied,
    Refused,
)

RESET_FILE: Final = "acl-bootstrap-reset"
"""A file in the leader's data directory with the index of the last bootstrap allows another one."""
MIRROR_SECONDS: Final = 60.0
"""The longest wait for a change in the primary data centre; then all rows are compared again."""
MIRROR_ROWS_MAX: Final = 32
"""The rows that one command copies. A policy can have some hundred kilobytes."""


class AccessServer:
    """Every agent offers its methods. A server also calls `run`."""

    def __init__(
        self,
        membership: Membership,
        authorizer: Authorizer,
        ask_elsewhere: Callable[[AgentCall], Awaitable[Any]],
    ) -> None:
        config, acl = membership.config, membership.config.acl
        self._config, self._authorizer, self._agents = config, authorizer, membership.agents
        self._operator, self._connections = membership.operator, membership.network.connections
        self._ask_elsewhere = ask_elsewhere
        primary = "" if acl.primary_datacenter == config.datacenter else acl.primary_datacenter
        self._mode = Mode(DEFAULTS[acl.default_policy], config.datacenter, acl.report_only, primary)
        self._must_write, self._has_written = trio.Event(), trio.Event()
        self._servers: Servers | None = None
        """With the authority of this agent's server, while that runs."""

    def set_report_only(self, *, enabled: bool) -> None:
        """Let all servers switch between logging denials and enforcing them."""
        self._mode = evolve(self._mode, report_only=enabled)
        self._must_write.set()

    @offered(to_anyone=True, repeatable=False, any_datacenter=True)
    async def bootstrap(self, caller: Caller, secret: str = "", *, forward: bool = True) -> Token:
        """Create the first token, which may do everything; without `secret` it gets a random one.

        Raises `PermissionDenied` if there was one: the message says how to reset this.
        """
        token = self._new_token(secret or str(uuid4()), "Bootstrap Token (Global Management)")
        if self._config.acl.enabled and self._mode.primary:
            call = call_of(AccessServer.bootstrap, (secret,), {}, "", self._mode.primary)
            return cast("Token", await self._ask_elsewhere(call))
        if forward:
            peers = (await self._operator.peers(caller)).peers
            leader = next((one.name for one in peers if one.leader), "")
            if leader != self._config.name and (address := self._agents.servers.get(leader)):
                call = call_of(AccessServer.bootstrap, (secret,), {"forward": False})
                return cast("Token", await self._connections.send(address, call))
        return await self._bootstrap_here(token)

    @offered(to_anyone=True, servers_only=True, any_datacenter=True)
    async def export(self, _caller: Caller, after: int | None = None) -> Reply[AccessRows]:
        """Return the rows that other data centres copy, once their index is above `after`."""
        if self._config.bind_wan is None:
            raise PermissionDenied("Permission denied: this agent serves no other data centre")
        options = ReadOptions(after=after, wait=MIRROR_SECONDS)
        return await self._own().query(options, Tokens.export)

    async def run(
        self, replica: quorum.Replica[Any], servers: Servers, serve: Callable[[], None]
    ) -> None:
        """Work for a server with its own authority. Call `serve` once it may serve users."""
        replica.attach(self._authorizer)
        tokens: quorum.Replica[Tokens] = replica.part(lambda registry: registry.tokens)
        raft, self._servers = replica.server, servers
        while_leading = partial(repeat_while_leading, raft, wait_change=self._agents.wait_change)
        try:
            if not self._config.acl.enabled:
                serve()
                await while_leading(partial(self._turn_off, tokens))
                return
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_retrying, partial(self._follow_mode, tokens, serve))
                nursery.start_soon(_retrying, partial(self._write_mode, tokens))
                if self._mode.primary:
                    nursery.start_soon(while_leading, partial(self._mirror, tokens))
                else:
                    work = partial(_retrying, partial(self._delete_expired, tokens))
                    nursery.start_soon(while_leading, work)
        finally:
            self._servers = None

    def _own(self) -> Servers:
        if self._servers is None:
            raise NoLeader("this agent is no running server")
        return self._servers

    def _new_token(self, secret: str, description: str) -> Token:
        return Token(str(uuid4()), secret, description, created=self._authorizer.wall_clock())

    async def _bootstrap_here(self, token: Token) -> Token:
        servers, directory = self._own(), self._config.data_dir
        if not self._config.acl.enabled:
            raise AccessDisabled(DISABLED)
        # The configured token counts as a bootstrap, and must not come second.
        with trio.move_on_after(self._config.hold):
            await self._has_written.wait()
        if not self._has_written.is_set():
            raise NoLeader("this server is still turning on access control: try again")
        path = directory and directory / RESET_FILE
        reset = None if path is None else await trio.to_thread.run_sync(_number, path)
        try:
            await servers.read(Tokens.check_bootstrap, reset)  # so that a refusal writes nothing
            created = await servers.do(Tokens.bootstrap, token, reset)
        except Refused as refusal:
            raise PermissionDenied(f"Permission denied: {refusal.detail}") from None
        if path and reset is not None:
            await trio.to_thread.run_sync(path.unlink)
        source = CALLER_ADDRESS.get() or "this agent"
        text = "access control was bootstrapped from %(source)s: token %(accessor)s"
        log_event(WARNING, "acl_bootstrapped", text, source=source, accessor=token.accessor)
        return created

    async def _follow_mode(self, tokens: quorum.Replica[Tokens], serve: Callable[[], None]) -> None:
        async for mode in tokens.watch(Tokens.mode):
            if mode is None:
                self._must_write.set()
            else:
                serve()

    async def _write_mode(self, tokens: quorum.Replica[Tokens]) -> None:
        """Write this server's settings now, after a reload, and if they were turned off."""
        secret = "" if self._mode.primary else self._config.acl.initial_management
        while True:
            self._must_write = trio.Event()
            lacks = bool(secret) and await tokens.read(_lacks_token, quorum.caller_of(secret))
            if lacks or await tokens.read(Tokens.mode) != self._mode:
                initial = self._new_token(secret, "Initial Management Token") if lacks else None
                await tokens.do(Tokens.set_mode, self._mode, initial)
                log_event(INFO, "acl_mode", "the servers now use this one's access settings")
            self._has_written.set()
            await self._must_write.wait()

    async def _turn_off(self, tokens: quorum.Replica[Tokens]) -> float:
        members = map(self._agents.known.get, tokens.server.statistics().members.everyone)
        is_unwanted = all(one and not one.metadata.access_control for one in members)
        if is_unwanted and await tokens.look(Tokens.mode) is not None:
            await tokens.do(Tokens.set_mode, None)
            log_event(WARNING, "acl_off", "access control is off, since no server has it enabled")
        return inf

    async def _delete_expired(self, tokens: quorum.Replica[Tokens]) -> None:
        results, (expires, accessor) = tokens.watch(_first_to_expire), (inf, "")
        while True:
            with trio.move_on_after(max(0.0, expires - self._authorizer.wall_clock())):
                expires, accessor = await anext(results)
            if self._authorizer.has_expired(expires):
                with suppress(Refused):  # it has just been deleted
                    await tokens.do(Tokens.delete_token, accessor)
                expires = inf

    async def _mirror(self, tokens: quorum.Replica[Tokens]) -> float:
        """Copy each change of the primary data centre, for as long as that answers."""
        after, primary = None, self._mode.primary
        while True:
            call = call_of(AccessServer.export, (after,), {}, "", primary)
            theirs: Reply[AccessRows] = await self._ask_elsewhere(call)
            ours = await tokens.read(Tokens.export, local=True)
            for changes in _differences(ours.value, theirs.value):
                await tokens.do(Tokens.mirror, changes)
            after = theirs.index


async def _retrying(work: Callable[[], Awaitable[None]]) -> float:
    """Repeat some work after each error, until its server has stopped."""
    while True:
        try:
            await work()
        except quorum.Stopped:
            return inf
        except CatalogError:
            await trio.sleep(RETRY_SECONDS)


def _lacks_token(tokens: Tokens, key: str) -> bool:
    return key not in tokens.token_rows


def _first_to_expire(tokens: Tokens) -> tuple[float, str]:
    rows = tokens.token_rows.scan().values()
    ends = [(one.expires, one.accessor) for one in rows if one.expires is not None]
    return min(ends, default=(inf, ""))


def _differences(ours: AccessRows, theirs: AccessRows) -> Iterator[AccessRows]:
    """Yield the changes that make the rows equal. No token comes before its policies."""
    for table in ("policies", "roles", "tokens"):
        old, new = getattr(ours, table), getattr(theirs, table)
        keys = sorted(key for key in old.keys() | new.keys() if old.get(key) != new.get(key))
        for at in range(0, len(keys), MIRROR_ROWS_MAX):
            rows = {key: new.get(key) for key in keys[at : at + MIRROR_ROWS_MAX]}
            yield evolve(AccessRows({}, {}, {}), **{table: rows})


def _number(path: Path) -> int | None:
    """Return the number in a file; `None`: there is no such file, or something else in it."""
    try:
        return int(path.read_text(encoding="utf-8").strip())
    except (OSError, ValueError):
        return None
