"""Access control of one agent: `catalog.compose` passes all handlers of requests through it.

Without access control they stay as they are, and requests cost nothing more.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, TypeAlias, TypeVar

from attrs import Factory, define, evolve

from catalog.config.agent import AgentConfig
from catalog.features.acl.agent_tokens import AgentTokens
from catalog.features.acl.audit import Audit
from catalog.features.acl.authorizer import Authorizer
from catalog.features.acl.facts import LocalFacts, RegistryFacts
from catalog.features.acl.requests import Authorize, ChangeAccess, ResolveToken
from catalog.features.acl.resolver import RemoteResolver, ReplicaResolver
from catalog.features.acl.server import DEFAULTS, MANAGED, AccessServer, disabled
from catalog.features.acl.values import SetToken, Token
from catalog.features.history.server import MayRead
from catalog.features.local.registrations import LocalState
from catalog.rpc.needs import READ
from catalog.rpc.request import Ask, Handler, Request, handlers_of
from catalog.store.replica import Replica
from catalog.unchecked import replaced

T = TypeVar("T")

Handlers: TypeAlias = Mapping[type[Request[Any]], Handler]


@define(eq=False)
class AccessControl:
    """The tokens and decisions of an agent."""

    config: AgentConfig
    ask: Ask
    """Sends requests to servers; see `Dispatcher.ask`."""
    audit: Audit
    tokens: AgentTokens = Factory(
        lambda self: AgentTokens(self.config.acl, self.config.data_dir, server=self.config.server),
        takes_self=True,
    )
    authorizer: Authorizer = Factory(lambda self: self._authorizer(), takes_self=True)

    def _authorizer(self) -> Authorizer:
        config, acl = self.config, self.config.acl
        resolver = RemoteResolver(
            self.ask,
            datacenter=config.datacenter,
            default=DEFAULTS[acl.default_policy],
            primary=self._primary,
        )
        return Authorizer(
            resolver, self.tokens, config.name, audit=self.audit, report_only=acl.report_only
        )

    @property
    def _primary(self) -> str:
        """The other data centre that has the tokens; empty: this one has them."""
        primary = self.config.acl.primary_datacenter
        return "" if primary == self.config.datacenter else primary

    def set_report_only(self, *, enabled: bool) -> None:
        """Switch between logging denials and enforcing them."""
        self.config = evolve(self.config, acl=evolve(self.config.acl, report_only=enabled))
        self.authorizer.report_only = enabled

    async def ask_as_agent(self, request: Request[T]) -> T:
        """Send a request of the agent itself, with its own token unless it has another one."""
        if self.config.acl.enabled and not request.acl_token:
            request = replaced(request, acl_token=self.tokens.agent)
        return await self.ask(request)

    async def reader(self, request: Request[Any]) -> MayRead:
        """Return what a request's sender may read, for handlers that filter their own results."""
        if not self.config.acl.enabled or self.authorizer.report_only:
            return lambda _resource, _name: True
        permissions = await self.authorizer.permissions(request)
        return lambda resource, name: permissions.allows(resource, READ, name)

    def protect_agent_handlers(self, handlers: Handlers, local: LocalState) -> Handlers:
        """Return the handlers for requests about the agent itself."""
        if not self.config.acl.enabled:
            return handlers
        facts = LocalFacts(self.config.name, local)
        return self.authorizer.protected({**handlers, **handlers_of(self.tokens)}, facts)

    def protect_reads(self, handler: Handler, local: LocalState) -> Handler:
        """Return the handler for reads of the instances with gossip replication."""
        if not self.config.acl.enabled:
            return handler
        return self.authorizer.protect(handler, LocalFacts(self.config.name, local))

    def protect_server_handlers(
        self, handlers: Handlers, replica: Replica, access: AccessServer
    ) -> Handlers:
        """Return the handlers of a server, with those for tokens and policies."""
        config = self.config
        if not config.acl.enabled:
            return {**handlers, **disabled()}
        if not self._primary:
            handlers = {**handlers, **handlers_of(access)}
            self.authorizer.resolver = ReplicaResolver(
                replica,
                datacenter=config.datacenter,
                default=DEFAULTS[config.acl.default_policy],
                initial=config.acl.initial_management,
            )
        facts = RegistryFacts(config.name, replica.registry)
        protected = self.authorizer.protected(handlers, facts, replica.server)
        if self._primary:
            return {**protected, **dict.fromkeys(MANAGED, self._ask_primary)}
        return protected

    async def _ask_primary(self, request: Request[Any]) -> Any:
        """Have a request answered by the data centre that has the tokens, which also decides."""
        match request:
            case ChangeAccess(SetToken(Token(local=True))):
                raise ValueError(f"local tokens exist only in {self._primary}; nothing changed")
            case ResolveToken(valid_in="") | Authorize(valid_in=""):
                request = replaced(request, valid_in=self.config.datacenter)
        return await self.ask(replaced(request, datacenter=self._primary))
