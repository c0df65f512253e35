"""Access control for the methods that an agent offers.

The steps are always the same:

1. Find the caller by its token, and compare its permissions with the method's needs.
2. Run the method. A read fails immediately if it loses its permissions while it waits.
3. Remove from the result what the caller may not read by then.

If the cluster changes its mode while a read waits, the read begins again with the first step.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Hashable
from contextlib import AbstractContextManager, suppress
from functools import partial
from hmac import compare_digest
from math import inf
from random import Random
from typing import Any, Final, TypeVar

import trio

from catalog._agent.access.agent_tokens import AgentToken, AgentTokens
from catalog._agent.access.enforcement import EnforcementFollower, denies_by_default
from catalog._agent.access.known_tokens import (
    ANONYMOUS_SECRET,
    KnownTokens,
    SavedTokens,
)
from catalog._calls.route import HOME_DATACENTER
from catalog._calls.servers import Servers
from catalog._cluster.callers import READ, WRITE, Caller, Need
from catalog._cluster.membership import Membership
from catalog._cluster.rpc.offers import CALLER_ADDRESS, AgentCall
from catalog._cluster.validation import evolve_unchecked
from catalog._registry.access.audit import Request
from catalog._registry.access.authorizer import Authorizer, CheckedCaller, permissions_of
from catalog._registry.access.rules import Rule
from catalog._registry.access.values import MANAGEMENT, Bearer
from catalog._registry.base import BaseRegistry
from catalog.errors import NO_TOKEN, AccessDisabled, QuorumError, TokenNotFound

T = TypeVar("T")

PREFETCH_INTERVAL_SECONDS: Final = 3.0
"""The pause between two checks that the agent knows the tokens which an outage will need."""
UNCHECKED: Final = Bearer("unchecked", ((MANAGEMENT.name, MANAGEMENT.rules),), WRITE)
"""Any caller, once access control is off."""


class AccessControl:
    """The tokens and decisions of an agent."""

    def __init__(
        self,
        membership: Membership,
        servers: Servers,
        nursery: trio.Nursery,
        authorizer: Authorizer,
        random: Random,
    ) -> None:
        config = membership.config
        self._acl = config.acl
        self._name = config.name
        self._authorizer = authorizer
        self._servers = servers
        registry_type: Any = servers.registry_type
        # `_allows` is private only to hide it from clients; applications may override it.
        self._overrides_allows = registry_type._allows is not BaseRegistry._allows  # noqa: SLF001

        self.enforcement: EnforcementFollower = EnforcementFollower(membership, servers, random)
        self.tokens: AgentTokens = AgentTokens(config.acl, config.data_dir, server=config.server)
        self.tokens.is_enabled = lambda: self.enforcement.value.enabled
        self._saved_tokens = None if config.server else SavedTokens(config.data_dir)
        self._token_cache = KnownTokens(
            servers, nursery, self._saved_tokens, authorizer.has_expired
        )
        self._recovery_bearer = _recovery_bearer(config.name)

        self._in_flight: dict[trio.CancelScope, tuple[AgentCall, Callable[[], list[Need]]]] = {}
        self.enforcement.on_change.append(self._restart_reads)

    @property
    def denies(self) -> bool:
        """True if calls are denied unless a rule allows them."""
        return denies_by_default(self.enforcement.value)

    @property
    def own_token(self) -> str:
        """The secret for the agent's own work."""
        return self.tokens.agent

    @property
    def _report_only(self) -> bool:
        """True if the cluster is known to only log the calls that its rules would deny."""
        return self.enforcement.value.report_only and not self.enforcement.is_in_doubt

    def allows_gossip(self, service: str) -> bool:
        """Return whether a service of this name may use gossip replication."""
        mode = self.enforcement.value
        # Report-only mode must not disturb an agent whose settings do not enable `[acl]` yet.
        is_exempt = mode.report_only and not self._acl.enabled
        is_restricted = mode.enabled and not is_exempt
        patterns = self.enforcement.gossip_services
        acl = evolve_unchecked(self._acl, enabled=is_restricted, gossip_services=patterns)
        return acl.allows_gossip(service)

    async def may_register(self, service: str, token: str) -> bool:
        """Return whether a token may register a service; raise `Unavailable` if that is unknown."""
        try:
            caller = await self.caller(token)
        except TokenNotFound:
            return False
        return caller.may(Need("service", WRITE, service))

    async def run(self) -> None:
        """Follow the cluster's mode until cancelled. A client agent also prepares for outages."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.enforcement.run)
            if self._saved_tokens is not None:
                nursery.start_soon(self._saved_tokens.run)
                await self._prefetch_tokens()

    async def _prefetch_tokens(self) -> None:
        """Keep the DNS and default tokens cached, so that gossip services resolve in an outage."""
        await self.enforcement.wait_needed()
        while True:
            if self.enforcement.value.enabled and self.enforcement.gossip_services:
                await self._cache_dns_and_default_tokens()
            await trio.sleep(PREFETCH_INTERVAL_SECONDS)

    async def _cache_dns_and_default_tokens(self) -> None:
        """Resolve both tokens, ignoring errors. They are often the same, so drop a duplicate."""
        distinct_secrets = dict.fromkeys((self.tokens.dns, self.tokens.default))
        for secret in distinct_secrets:
            with suppress(QuorumError):
                await self._token_cache.find(secret)

    async def caller(self, token: str) -> Caller:
        """Return a caller with the permissions of a token, or with all if access control is off.

        Raises:
            TokenNotFound: the token does not exist or has expired, except in report-only mode.
            Unavailable: the agent must ask the servers, and none answers.

        """
        if not await self._is_enabled_for(token):
            return Caller(token, self._name)  # the servers may still check its token
        request = Request("a use of a token", host=CALLER_ADDRESS.get())
        bearer = await self._resolve_token(request, token)
        return self._checked_caller(request, token, bearer)

    def on_change(self, token: str, changed: Callable[[], None]) -> AbstractContextManager[None]:
        """Call `changed` whenever a token changes, until the block exits.

        Use this only while answering a call with that token, because other tokens are not watched.
        """
        return self._token_cache.listening(token, lambda _: changed())

    def may_share(self) -> bool:
        """Return whether one decision may stand for several identical calls.

        Each call must be checked if decisions are logged, or if the application has its own
        `_allows`, which may read a clock.
        """
        is_logged = self._authorizer.is_audited or self.enforcement.value.report_only
        must_check_each_call = is_logged or self._overrides_allows or self.enforcement.is_in_doubt
        return not must_check_each_call

    def reuse_key(self, token: str) -> Hashable | None:
        """Return a value that changes whenever the local replica or a token's permissions change.

        Return None if each call must be checked, for example because the token may be invalid.
        """
        mode = self.enforcement.value
        version = self._servers.routes(HOME_DATACENTER).local_version()
        if version is None or not self.may_share():
            return None
        if mode.enabled and not self._token_cache.is_valid_at(version, token):
            return None
        return version, mode

    async def answer(
        self,
        call: AgentCall,
        needs: Callable[[], list[Need]],
        run: Callable[[Caller], Awaitable[T]],
    ) -> T:
        """Authorize and run a call, and remove from its result what the caller may not read.

        `needs` returns the permissions that the call requires at present, and `run` executes the
        call. Both may be called again if the cluster changes its mode during a read.

        Raises:
            Denied: the token is invalid or lacks a permission, or a read loses one while it waits.
            Unavailable: the agent must ask the servers about the token, and none answers.

        """
        while True:  # `_restart_reads` cancels the scope to begin again
            with trio.CancelScope() as scope:
                self._in_flight[scope] = call, needs
                try:
                    return await self._answer(call, needs, run)
                finally:
                    del self._in_flight[scope]

    def _restart_reads(self) -> None:
        """Restart the reads in progress after a change of mode, since they may wait for minutes."""
        for scope, (call, needs) in self._in_flight.items():
            with suppress(QuorumError, ValueError):  # the subject of the call may be gone
                if not _is_write(call, needs()):
                    scope.cancel()

    async def _answer(
        self,
        call: AgentCall,
        needs: Callable[[], list[Need]],
        run: Callable[[Caller], Awaitable[T]],
    ) -> T:
        """Make one attempt at `answer`, which may be cancelled if the mode changes."""
        if not await self._is_enabled_for(call.token):
            return await run(Caller(call.token, self._name))
        request = Request(call.offer.name, call.arguments, CALLER_ADDRESS.get())
        bearer = await self._resolve_token(request, call.token)
        caller = self._checked_caller(request, call.token, bearer)
        required = needs()
        if caller.missing(required) and not self._report_only:
            # The cache may still lack a permission that was just granted.
            bearer = await self._resolve_token(request, call.token, fresh=True)
            caller.permissions = permissions_of(bearer)
            required = needs()  # they depend on registrations, which may have changed meanwhile
        self._authorizer.check(request, caller, required)
        # A read may block for minutes, so it ends if its token is revoked. A write must finish.
        is_interruptible = not (_is_write(call, required) or self._report_only)
        if is_interruptible:
            result = await self._while_permitted(caller, bearer, required, run)
            await self._recheck_permissions(request, caller, required)
        else:
            result = await run(caller)
        visible: T = caller.visible(result)
        return visible

    async def _recheck_permissions(
        self, request: Request, caller: CheckedCaller, required: list[Need]
    ) -> None:
        """Update the caller's permissions after a read; raise `Denied` if it has lost one."""
        bearer = await self._resolve_token(request, caller.token)
        caller.permissions = permissions_of(bearer)
        if caller.missing(required):  # the cache may still lack a permission that was just granted
            bearer = await self._resolve_token(request, caller.token, fresh=True)
            caller.permissions = permissions_of(bearer)
        caller.require(*required)

    async def _while_permitted(
        self,
        caller: CheckedCaller,
        bearer: Bearer,
        required: list[Need],
        run: Callable[[Caller], Awaitable[T]],
    ) -> T:
        """Run a read, which may wait for a change, and abort it if it is no longer permitted.

        Raises:
            Denied: the token has lost one of the `required` permissions.
            TokenNotFound: the token has expired or was deleted.

        """

        def on_access_change(new_bearer: Bearer | None) -> None:
            if new_bearer is None:  # the token no longer exists
                scope.cancel()
                return
            caller.permissions = permissions_of(new_bearer)
            if caller.missing(required):
                scope.cancel()

        scope = trio.move_on_after(self._seconds_until_expiry(bearer))
        with scope, self._token_cache.listening(caller.token, on_access_change):
            return await run(caller)
        # The read was cancelled: either the token lost a permission, or it is no longer valid.
        caller.require(*required)
        raise TokenNotFound(NO_TOKEN)

    def _seconds_until_expiry(self, bearer: Bearer) -> float:
        if bearer.expires is None:
            return inf
        return max(0.0, bearer.expires - self._authorizer.wall_clock())

    async def _is_enabled_for(self, secret: str) -> bool:
        """Return whether to check a call's token; raise `Unavailable` if the mode is unknown."""
        if self.enforcement.is_in_doubt:
            if self._is_recovery_token(secret):  # it must work even if no server answers
                return True
            await self.enforcement.confirm()
        return self.enforcement.value.enabled

    def _is_recovery_token(self, secret: str) -> bool:
        recovery = self.tokens.get(AgentToken.RECOVERY)
        return bool(recovery) and compare_digest(secret.encode(), recovery.encode())

    async def _resolve_token(self, request: Request, secret: str, *, fresh: bool = False) -> Bearer:
        """Return a token's bearer; see `KnownTokens.find` for `fresh`.

        Raise `TokenNotFound` if the token is unknown or has expired. In report-only mode, such a
        token counts as anonymous instead. Either way, `request` is audited.
        """
        if self._is_recovery_token(secret):
            return self._recovery_bearer
        try:
            bearer = await self._find_unexpired(secret, fresh=fresh)
        except TokenNotFound:
            self._authorizer.note_unknown(request, report_only=self._report_only)
            if not self._report_only:
                raise
            bearer = await self._token_cache.find(ANONYMOUS_SECRET)
        except AccessDisabled:  # access control may have been turned off during this call
            if await self.enforcement.is_enabled_now():
                raise
            bearer = UNCHECKED
        return bearer

    async def _find_unexpired(self, secret: str, *, fresh: bool) -> Bearer:
        bearer = await self._token_cache.find(secret, fresh=fresh)
        if self._authorizer.has_expired(bearer.expires):
            raise TokenNotFound(NO_TOKEN)
        return bearer

    def _checked_caller(self, request: Request, secret: str, bearer: Bearer) -> CheckedCaller:
        report = partial(self._authorizer.report, request)
        caller = CheckedCaller(bearer, report_only=self._report_only, report=report)
        caller.token = secret
        caller.agent = self._name
        return caller


def _recovery_bearer(agent_name: str) -> Bearer:
    """Return the bearer of an agent's recovery token, which manages the agent and reads nodes."""
    manage_agent = Rule("agent", WRITE, agent_name)
    read_all_nodes = Rule("node", READ, prefix=True)
    policy = "agent recovery", (manage_agent, read_all_nodes)
    return Bearer("agent-recovery", (policy,))


def _is_write(call: AgentCall, required: list[Need]) -> bool:
    """Return true for a call that may change something, and so must not be interrupted."""
    return not call.offer.repeatable or any(need.access is WRITE for need in required)
