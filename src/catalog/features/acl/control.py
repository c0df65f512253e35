"""Access control of one agent: the guards through which the node passes all its handlers.

Without access control the handlers stay as they are, and requests cost nothing more.
"""

from __future__ import annotations

from typing import Any

from attrs import evolve

from catalog import Guard, Handlers, RunningNode, RunningServer
from catalog.feature import MayRead
from catalog.features.acl.agent_tokens import AgentTokens
from catalog.features.acl.audit import open_audit
from catalog.features.acl.authorizer import Authorizer
from catalog.features.acl.facts import LocalFacts, RegistryFacts
from catalog.features.acl.requests import Authorize, ChangeAccess, ResolveToken
from catalog.features.acl.resolver import RemoteResolver, ReplicaResolver
from catalog.features.acl.server import DEFAULTS, MANAGED, AccessServer, disabled
from catalog.features.acl.values import SetToken, Token
from catalog.features.local.registrar import Registrar
from catalog.rpc.needs import OPEN, READ
from catalog.rpc.request import Handler, Request, handlers_of
from catalog.unchecked import replaced


class AccessControl(Guard):
    """The tokens and decisions of an agent."""

    def __init__(self, node: RunningNode) -> None:
        self.config = config = node.config
        self.ask = node.relay
        self.audit = node.enter(open_audit(config.acl))
        self.tokens = AgentTokens(config.acl, config.data_dir, server=config.server)
        self.authorizer = self._authorizer()
        self._node = node

    def _authorizer(self) -> Authorizer:
        config, acl = self.config, self.config.acl
        resolver = RemoteResolver(
            self.ask,
            datacenter=config.datacenter,
            default=DEFAULTS[acl.default_policy],
            primary=self.primary,
        )
        return Authorizer(
            resolver, self.tokens, config.name, audit=self.audit, report_only=acl.report_only
        )

    @property
    def primary(self) -> str:
        """The other data centre that has the tokens; empty: this one has them."""
        primary = self.config.acl.primary_datacenter
        return "" if primary == self.config.datacenter else primary

    def set_report_only(self, *, enabled: bool) -> None:
        """Switch between logging denials and enforcing them."""
        self.config = evolve(self.config, acl=evolve(self.config.acl, report_only=enabled))
        self.authorizer.report_only = enabled

    @property
    def denies(self) -> bool:
        """See `Guard.denies`."""
        return self.config.acl.denies

    def token(self, *, own: bool) -> str:
        """See `Guard.token`."""
        if own:
            return self.tokens.agent if self.config.acl.enabled else ""
        return self.tokens.default

    async def reader(self, request: Request[Any]) -> MayRead:
        """Return what a request's sender may read, for handlers that filter their own results."""
        if not self.config.acl.enabled or self.authorizer.report_only:
            return lambda _resource, _name: True
        permissions = await self.authorizer.permissions(request)
        return lambda resource, name: permissions.allows(resource, READ, name)

    def handlers(self) -> Handlers:
        """See `Part.handlers`."""
        return handlers_of(self.tokens) if self.config.acl.enabled else {}

    def protect(self, kind: type[Request[Any]], handler: Handler) -> Handler:
        """See `Guard.protect`."""
        if not self.config.acl.enabled or kind.NEEDS is OPEN:
            return handler
        facts = LocalFacts(self.config.name, self._node.part(Registrar).local)
        return self.authorizer.protect(handler, facts)


class ServerGuard(Guard):
    """Protects the handlers of a server, and adds those for tokens and policies."""

    def __init__(self, server: RunningServer) -> None:
        self._server = server
        self._control = control = server.node.part(AccessControl)
        self.config = config = control.config
        self.ask = control.ask
        self._primary = control.primary
        self._access = AccessServer(
            server.replica, config.acl, datacenter=config.datacenter, directory=config.data_dir
        )
        if config.acl.enabled and not self._primary:
            control.authorizer.resolver = ReplicaResolver(
                server.replica,
                datacenter=config.datacenter,
                default=DEFAULTS[config.acl.default_policy],
                initial=config.acl.initial_management,
            )

    def handlers(self) -> Handlers:
        """See `Part.handlers`."""
        return handlers_of(self._access) if self.config.acl.enabled else disabled()

    def protect(self, kind: type[Request[Any]], handler: Handler) -> Handler:
        """See `Guard.protect`."""
        if not self.config.acl.enabled:
            return handler
        if self._primary and kind in MANAGED:
            return self._ask_primary
        facts = RegistryFacts(self.config.name, self._server.db)
        return self._control.authorizer.protected({kind: handler}, facts, self._server.raft)[kind]

    async def run(self) -> None:
        """Maintain the tokens while this server leads."""
        if self.config.acl.enabled:
            await self._access.run()

    async def _ask_primary(self, request: Request[Any]) -> Any:
        """Have a request answered by the data centre that has the tokens, which also decides."""
        match request:
            case ChangeAccess(SetToken(Token(local=True))):
                raise ValueError(f"local tokens exist only in {self._primary}; nothing changed")
            case ResolveToken(valid_in="") | Authorize(valid_in=""):
                request = replaced(request, valid_in=self.config.datacenter)
        return await self.ask(replaced(request, datacenter=self._primary))
