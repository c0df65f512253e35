"""Access control of one agent: the guards through which the node passes all its handlers.

Without access control the handlers stay as they are, and requests cost nothing more.
"""

from __future__ import annotations

from functools import cached_property, partial
from typing import TYPE_CHECKING, Any

import trio
from attrs import evolve

from catalog.errors import CatalogError
from catalog.node.access.agent_tokens import AgentTokens
from catalog.registry.access.audit import open_audit
from catalog.registry.access.authorizer import Authorizer
from catalog.features.acl.requests import Authorize, ChangeAccess, ResolveToken
from catalog.features.acl.resolver import (
    KNOWN_SECONDS,
    REFRESH_SECONDS,
    RemoteResolver,
    ReplicaResolver,
    Resolver,
)
from catalog.node.access.saved_tokens import SavedTokens
from catalog.features.acl.server import DEFAULTS, MANAGED, AccessServer, disabled
from catalog.features.acl.tables import SetToken
from catalog.registry.access.values import ANONYMOUS, Token
from catalog.node.part import Guard
from catalog.needs import OPEN, Caller
from catalog.rpc.request import Answerer, Consistency, Handler, Handlers, Request, handlers_of
from catalog.unchecked import evolve_unchecked

if TYPE_CHECKING:
    from catalog.node.running import RunningNode
    from catalog.node.server import RunningServer


class AccessControl(Guard):
    """The tokens and decisions of an agent."""

    def __init__(self, node: RunningNode) -> None:
        config, acl = node.config, node.config.acl
        self.tokens = AgentTokens(acl, config.data_dir, server=config.server)
        self.primary = "" if acl.primary_datacenter == config.datacenter else acl.primary_datacenter
        """The other data centre that has the tokens; empty: this one has them."""
        saved = SavedTokens(config.data_dir if acl.enabled else None)
        self.remote = RemoteResolver(
            node, config.datacenter, DEFAULTS[acl.default_policy], self.primary, saved
        )
        self.authorizer = Authorizer(node, self._resolver, self.tokens, node.enter(open_audit(acl)))
        self._node = node
        self._acl = acl

    async def run(self) -> None:
        """Save the known tokens, and know in advance those that an outage will need."""
        if not self._acl.enabled or (self._node.config.server and not self.primary):
            return
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.remote.saved.run)
            while self._acl.gossip_services:
                pause = KNOWN_SECONDS
                for secret in dict.fromkeys((self.tokens.dns, self.tokens.default)):
                    try:
                        await self.remote.find(secret or ANONYMOUS.secret)
                    except CatalogError:
                        pause = REFRESH_SECONDS
                await trio.sleep(pause)

    def _resolver(self) -> Resolver:
        return self.remote if self._node.server is None else self._server_guard.resolver

    @cached_property
    def _server_guard(self) -> ServerGuard:
        assert self._node.server is not None, "it is only used on a running server"
        return self._node.server.part(ServerGuard)

    def set_report_only(self, *, enabled: bool) -> None:
        """Switch between logging denials and enforcing them."""
        self._acl = evolve(self._acl, report_only=enabled)
        self.authorizer.report_only = enabled

    @property
    def denies(self) -> bool:
        """See `Guard.denies`."""
        return self._acl.denies

    def token(self, *, own: bool) -> str:
        """See `Guard.token`."""
        if own:
            return self.tokens.agent if self._acl.enabled else ""
        return self.tokens.default

    async def caller(self, request: Request[Any]) -> Caller:
        """See `Guard.caller`."""
        if not self._acl.enabled:
            return await super().caller(request)
        caller = await self.authorizer.caller(request)
        caller.denial(request, ())  # for the audit log
        return caller

    def handlers(self) -> Handlers:
        """See `Part.handlers`."""
        return handlers_of(self.tokens) if self._acl.enabled else {}

    def protect(self, kind: type[Request[Any]], handler: Handler) -> Handler:
        """See `Guard.protect`."""
        if not self._acl.enabled or kind.NEEDS is OPEN:
            return handler
        return partial(self.authorizer.answer, handler, self._node)


class ServerGuard(Guard):
    """Protects the handlers of a server, and adds those for tokens and policies."""

    def __init__(self, server: RunningServer) -> None:
        self._server = server
        config, control = server.node.config, server.node.part(AccessControl)
        self._acl = acl = config.acl
        self._authorizer = control.authorizer
        self._primary = control.primary
        self._current_in = 0
        """The last term in which this server led, and had applied all earlier entries."""
        self._access = AccessServer(server)
        self.resolver: Resolver = (
            control.remote
            if control.primary
            else ReplicaResolver(
                server,
                datacenter=config.datacenter,
                default=DEFAULTS[acl.default_policy],
                initial=acl.initial_management,
            )
        )

    def handlers(self) -> Handlers:
        """See `Part.handlers`."""
        return handlers_of(self._access) if self._acl.enabled else disabled()

    def protect(self, kind: type[Request[Any]], handler: Handler) -> Handler:
        """See `Guard.protect`."""
        if not self._acl.enabled:
            return handler
        if self._primary and kind in MANAGED:
            return self._ask_primary
        return handler if kind.NEEDS is OPEN else partial(self._answer, handler)

    async def _answer(self, handler: Handler, request: Request[Any]) -> Any:
        stale = getattr(request, "consistency", None) is Consistency.STALE
        if request.ANSWERER is Answerer.LEADER and not stale:
            self._server.check_leader()  # only the leader decides, and only once
            await self._catch_up()
        return await self._authorizer.answer(handler, self._server, request)

    async def _catch_up(self) -> None:
        """Wait until a new leader has applied its log: permissions depend on the rows."""
        term = self._server.raft.term
        if term != self._current_in:
            await self._server.barrier()
            self._current_in = term

    async def run(self) -> None:
        """Maintain the tokens while this server leads."""
        if self._acl.enabled:
            await self._access.run()

    async def _ask_primary(self, request: Request[Any]) -> Any:
        """Have a request answered by the data centre that has the tokens, which also decides."""
        match request:
            case ChangeAccess(SetToken(Token(local=True))):
                raise ValueError(f"local tokens exist only in {self._primary}")
            case ResolveToken(valid_in="") | Authorize(valid_in=""):
                request = evolve_unchecked(request, valid_in=self._server.node.config.datacenter)
        return await self._server.node.relay(evolve_unchecked(request, datacenter=self._primary))
