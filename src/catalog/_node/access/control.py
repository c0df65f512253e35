"""The guard of the methods that an agent offers.

The steps are always the same:

1. Find the caller by its token, and compare its permissions with the method's needs.
2. Run the method. One that only reads fails at once if it loses its permissions while it waits.
3. Remove from the result what the caller may not read by then.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from hmac import compare_digest
from math import inf
from typing import Final, TypeVar

import trio

from catalog._callers import READ, WRITE, Caller, Need
from catalog._config.agent import AgentConfig
from catalog._node.access.agent_tokens import AgentToken, AgentTokens
from catalog._node.access.known_tokens import KnownTokens, SavedTokens
from catalog._port.offers import CALLER_ADDRESS, AgentCall
from catalog._registry.access.audit import Request
from catalog._registry.access.authorizer import Authorizer, CheckedCaller, permissions_of
from catalog._registry.access.rules import Rule
from catalog._registry.access.values import DEFAULTS, Bearer
from catalog._servers.servers import Servers
from catalog._unchecked import evolve_unchecked
from catalog.errors import NO_TOKEN, CatalogError, TokenNotFound

T = TypeVar("T")

PREPARE_SECONDS: Final = 3.0
"""The pause between two checks that the agent knows the tokens which an outage will need."""


class AccessControl:
    """The tokens and decisions of an agent."""

    def __init__(
        self, config: AgentConfig, servers: Servers, nursery: trio.Nursery, authorizer: Authorizer
    ) -> None:
        acl = self._acl = config.acl
        self.tokens = AgentTokens(acl, config.data_dir, server=config.server)
        self._name, self._authorizer = config.name, authorizer
        self._saved = SavedTokens(config.data_dir) if acl.enabled and not config.server else None
        self._known = KnownTokens(servers, nursery, self._saved)
        rules = Rule("agent", WRITE, config.name), Rule("node", READ, prefix=True)
        self._recovery = Bearer("agent-recovery", (("agent recovery", rules),))

    @property
    def denies(self) -> bool:
        """True if calls are denied unless a rule allows them."""
        return self._acl.denies

    def set_report_only(self, *, enabled: bool) -> None:
        """Switch between logging denials and enforcing them; see also `AccessServer`."""
        self._acl = evolve_unchecked(self._acl, report_only=enabled)

    @property
    def own_token(self) -> str:
        """The secret for the agent's own work."""
        return self.tokens.agent if self._acl.enabled else ""

    async def run(self) -> None:
        """Save the known tokens, and know in advance those that an outage will need."""
        if self._saved is None:
            return
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._saved.run)
            while self._acl.gossip_services:
                for secret in dict.fromkeys((self.tokens.dns, self.tokens.default)):
                    with suppress(CatalogError):
                        await self._known.find(secret)
                await trio.sleep(PREPARE_SECONDS)

    async def caller(self, token: str) -> Caller:
        """Return the permissions of a token; raise `TokenNotFound` if it does not exist."""
        if not self._acl.enabled:
            return Caller(token, self._name)  # the servers may still check its token
        request = Request("a use of a token", host=CALLER_ADDRESS.get())
        return self._checked(request, token, await self._bearer(request, token))

    async def answer(
        self,
        call: AgentCall,
        needs: Callable[[], list[Need]],
        run: Callable[[Caller], Awaitable[T]],
    ) -> T:
        """Run a call if its token has what it needs, and return what that token may read."""
        if not self._acl.enabled:
            return await run(Caller(call.token, self._name))
        request = Request(call.offer.name, call.arguments, CALLER_ADDRESS.get())
        bearer = await self._bearer(request, call.token)
        caller, wanted = self._checked(request, call.token, bearer), needs()
        if caller.missing(wanted) and not self._acl.report_only:  # it may just have been granted
            bearer = await self._bearer(request, call.token, fresh=True)
            caller.permissions, wanted = permissions_of(bearer), needs()
        self._authorizer.check(request, caller, wanted)
        writes = not call.offer.repeatable or any(one.access is WRITE for one in wanted)
        if writes or self._acl.report_only:
            result = await run(caller)
        else:
            result = await self._while_permitted(caller, bearer, wanted, run)
            caller.permissions = permissions_of(await self._bearer(request, call.token))
            if caller.missing(wanted):  # the agent's copy may still lack what was granted above
                caller.permissions = permissions_of(
                    await self._bearer(request, call.token, fresh=True)
                )
            caller.require(*wanted)
        visible: T = caller.visible(result)
        return visible

    async def _while_permitted(
        self,
        caller: CheckedCaller,
        bearer: Bearer,
        wanted: list[Need],
        run: Callable[[Caller], Awaitable[T]],
    ) -> T:
        """Run a read, which may wait for a change, until it loses its token or a permission."""

        def reconsider(changed: Bearer | None) -> None:
            if changed is not None:
                caller.permissions = permissions_of(self._with_own_default(changed))
            if changed is None or caller.missing(wanted):
                scope.cancel()

        seconds = inf if bearer.expires is None else bearer.expires - self._authorizer.wall_clock()
        scope = trio.move_on_after(max(0.0, seconds))
        with scope, self._known.listening(caller.token, reconsider):
            return await run(caller)
        caller.require(*wanted)
        raise TokenNotFound(NO_TOKEN)

    async def _bearer(self, request: Request, secret: str, *, fresh: bool = False) -> Bearer:
        recovery = self.tokens.get(AgentToken.RECOVERY)
        if recovery and compare_digest(secret.encode(), recovery.encode()):
            return self._recovery
        try:
            bearer = await self._known.find(secret, fresh=fresh)
            if self._authorizer.has_expired(bearer.expires):
                raise TokenNotFound(NO_TOKEN)  # noqa: TRY301 - it is handled like an unknown one
        except TokenNotFound:
            self._authorizer.note_unknown(request, report_only=self._acl.report_only)
            if not self._acl.report_only:
                raise
            bearer = await self._known.find("")
        return self._with_own_default(bearer)

    def _with_own_default(self, bearer: Bearer) -> Bearer:
        """Let this agent's `default_policy` count for its own methods."""
        default = DEFAULTS[self._acl.default_policy]
        return bearer if bearer.default is default else evolve_unchecked(bearer, default=default)

    def _checked(self, request: Request, secret: str, bearer: Bearer) -> CheckedCaller:
        report = partial(self._authorizer.report, request)
        caller = CheckedCaller(bearer, report_only=self._acl.report_only, report=report)
        caller.token, caller.agent = secret, self._name
        return caller
