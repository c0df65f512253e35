"""Servers manage tokens, policies and roles in the replicated state.

The leader creates the configured management token, and deletes tokens that have expired.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from logging import INFO, WARNING
from math import inf
from pathlib import Path
from time import time
from typing import TYPE_CHECKING, Any, Final
from uuid import uuid4

import trio

import quorum
from catalog.errors import AccessDisabled, NoLeader, PermissionDenied
from catalog.features.acl.requests import (
    Authorize,
    Bootstrap,
    ChangeAccess,
    Policies,
    ResolveToken,
    Roles,
    SetAgentToken,
    Tokens,
    Verdict,
)
from catalog.features.acl.resolver import REFRESH_SECONDS, not_found, permissions_of
from catalog.features.acl.rules import NAMED, UNNAMED
from catalog.features.acl.tables import TOKEN_TABLE, AccessTables, BootstrapAccess, DeleteToken
from catalog.features.acl.values import ANONYMOUS, EVERYWHERE, ResolvedToken, Token
from catalog.log import log_event
from catalog.rpc.needs import Access
from catalog.rpc.request import CALLER_ADDRESS, Handler, Request, answers
from catalog.store.command import Applied

if TYPE_CHECKING:
    from catalog.node.server import RunningServer


MANAGED: Final = (Tokens, Policies, Roles, ChangeAccess, Bootstrap, ResolveToken, Authorize)
"""Requests about the replicated tokens, policies and roles."""
RESET_FILE: Final = "acl-bootstrap-reset"
"""A file in the leader's data directory with the index of the last bootstrap allows another one."""
EXPIRY_SECONDS_MIN: Final = 1.0


class AccessServer:
    """Answers the requests about access control that are not simple reads."""

    def __init__(self, server: RunningServer) -> None:
        config = server.node.config
        self._server = server
        self._tables = AccessTables(server.db)
        self._config = config.acl
        self._datacenter = config.datacenter
        self._reset = None if config.data_dir is None else config.data_dir / RESET_FILE

    @answers(ChangeAccess)
    async def change(self, request: ChangeAccess) -> Applied:
        """Append a command to the log. A token cannot delete itself."""
        command = request.command
        if isinstance(command, DeleteToken):
            own = self._tables.by_secret(request.acl_token)
            if own is not None and own.accessor == command.accessor:
                raise ValueError("Deletion of the request's authorization token is not permitted")
        return await self._server.replica.propose(command)

    @answers(Bootstrap)
    async def bootstrap(self, request: Bootstrap) -> Token:
        """Create the first token."""
        await self._server.barrier()
        token = _management(request.secret or str(uuid4()), "Bootstrap Token (Global Management)")
        reset = None if self._reset is None else await trio.to_thread.run_sync(_number, self._reset)
        applied = await self._server.replica.propose(BootstrapAccess(token, reset))
        if not applied.ok:
            raise PermissionDenied(f"Permission denied: {applied.detail}")
        if reset is not None and self._reset is not None:
            await trio.to_thread.run_sync(self._reset.unlink)
        (created,) = self._tables.tokens(token.accessor)
        source = CALLER_ADDRESS.get() or "this agent"
        text = "access control was bootstrapped from %(source)s: token %(accessor)s"
        log_event(WARNING, "acl_bootstrapped", text, source=source, accessor=token.accessor)
        return created

    @answers(ResolveToken)
    async def resolve(self, request: ResolveToken) -> ResolvedToken:
        """Return a token with all its policies."""
        # Without a leader, agents still need the permissions for requests that they answer alone.
        with trio.move_on_after(REFRESH_SECONDS / 2), suppress(quorum.QuorumError):
            await self._server.barrier()
        if self._server.replica.age == inf:  # the agent must keep the permissions that it knows
            raise NoLeader("this server has not caught up since its start; try again later")
        table, token = self._tables, self._find(request)
        place = request.valid_in or self._datacenter
        if token is None or (token.expires is not None and token.expires <= time()):
            raise not_found(table)
        if token.local and place not in (self._datacenter, EVERYWHERE):
            raise not_found(table)
        return table.resolve(token, place)

    def _find(self, request: ResolveToken) -> Token | None:
        table = self._tables
        if request.accessor:
            return next(iter(table.tokens(request.accessor)), None)
        return table.by_secret(request.acl_token or ANONYMOUS.secret)

    @answers(Authorize)
    async def authorize(self, request: Authorize) -> tuple[Verdict, ...]:
        """Return what a token may do, and why."""
        features = [one.name for one in self._server.node.features]
        for one in request.questions:
            if one.resource not in (*NAMED, *UNNAMED, *features):
                known = ", ".join(sorted((*NAMED, *UNNAMED)))
                raise ValueError(f"{one.resource!r} is not a resource; there are: {known}")
        resolved = await self.resolve(
            ResolveToken(request.accessor, request.valid_in, acl_token=request.acl_token)
        )
        permissions = permissions_of(resolved, Access(DEFAULTS[self._config.default_policy]))
        decisions = [
            permissions.decide(one.resource, one.access, one.name) for one in request.questions
        ]
        return tuple(Verdict(one.allowed, str(one)) for one in decisions)

    async def run(self) -> None:
        """Create the management token, and delete expired ones, while this server leads."""
        await self._server.while_leading(
            self._maintain_tokens,
            wait_change=lambda: self._server.db.wait_change(TOKEN_TABLE.topic()),
        )

    async def _maintain_tokens(self) -> float:
        """Do what is due; return the seconds until the next token expires."""
        await self._server.barrier()
        table, secret = self._tables, self._config.initial_management
        if secret and table.by_secret(secret) is None:
            token = _management(secret, "Initial Management Token")
            await self._server.replica.propose(BootstrapAccess(token, table.bootstrap or None))
            text = "the management token of the configuration was created"
            log_event(INFO, "token_created", text)
        now, next_expiry = time(), inf
        for token in table.tokens():
            if token.expires is None:
                continue
            if token.expires <= now:
                await self._server.replica.propose(DeleteToken(token.accessor))
            else:
                next_expiry = min(next_expiry, token.expires - now)
        return max(next_expiry, EXPIRY_SECONDS_MIN)


DEFAULTS: Final = {"allow": Access.WRITE, "deny": Access.DENY}
"""The access that `AccessConfig.default_policy` stands for."""


def _management(secret: str, description: str) -> Token:
    """Return a new token; the state machine gives it all permissions."""
    return Token(str(uuid4()), secret, description, created=time())


def _number(path: Path) -> int | None:
    """Return the number in a file; `None`: there is no such file, or something else in it."""
    try:
        return int(path.read_text(encoding="utf-8").strip())
    except (OSError, ValueError):
        return None


def disabled() -> Mapping[type[Request[Any]], Handler]:
    """Return handlers for agents without access control."""

    async def refuse(_request: Request[Any]) -> Any:
        raise AccessDisabled("ACL support disabled")

    return dict.fromkeys((*MANAGED, SetAgentToken), refuse)
