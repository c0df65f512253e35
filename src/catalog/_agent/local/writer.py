"""Writes one registration to the catalog, even if its token is no longer valid.

The catalog must learn that an instance has died, whatever has happened to the token that registered
it. A denied write is therefore retried with the token that last changed the registration here, and
then, if its own token no longer exists, with the agent's token. If all are denied, an instance that
is out of use is removed, for which the agent's token needs access only to its node.

No other token is tried for a definition that the servers have never accepted.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from logging import INFO
from typing import Final

from catalog._agent.local.registrations import LocalState
from catalog._calls.servers import Servers
from catalog._cluster.log import log_event
from catalog._registry.calls import Reply
from catalog._registry.services.checks import Status
from catalog._registry.services.part import UNKNOWN_NODE, Services
from catalog._registry.services.values import NodeView
from catalog.errors import Denied, Refused, TokenNotFound

AGENT: Final = ""
"""Stands for the agent's own token."""


class NodeWriter:
    """Reads and writes this agent's node in the catalog."""

    def __init__(self, local: LocalState, servers: Callable[[], Servers]) -> None:
        self._local = local
        self._own_servers = servers
        """Returns the servers with the agent's current token."""
        self._latest_tokens: dict[str, str] = {}
        """The token of the last call that changed each registration."""
        self._pending_registrations: Counter[str] = Counter()
        """Counts the open `registering` blocks by key."""

    def remember_token(self, key: str, token: str) -> None:
        """Remember the token of a call that was permitted to change a registration."""
        if token != AGENT and self._local.in_raft(key) is not None:
            self._latest_tokens[key] = token

    @contextmanager
    def registering(self, key: str) -> Iterator[None]:
        """Within this block, try no other token for a registration, so that a denial is final."""
        self._pending_registrations[key] += 1
        try:
            yield
        finally:
            self._pending_registrations[key] -= 1
            if not self._pending_registrations[key]:
                del self._pending_registrations[key]

    def servers(self, token: str = AGENT) -> Servers:
        """Return a handle for the servers that uses this token, by default the agent's own."""
        servers = self._own_servers()
        return servers if token == AGENT else servers.with_token(token)

    async def read(self) -> Reply[NodeView | None]:
        """Read this node from the catalog with the agent's token.

        If that token does not exist, try the tokens of the registrations.
        """
        name = self._local.node.name
        try:
            return await self.servers().read(Services.node, name)
        except TokenNotFound:
            for token in self._known_tokens():
                with suppress(TokenNotFound):
                    return await self.servers(token).read(Services.node, name)
            raise

    async def add_node(self) -> int:
        """Register this node as an agent's, so that it does not count as an external node."""
        return await self.servers().do(Services.register_agent, self._local.node)

    async def write(self, key: str) -> int:
        """Write a registration's current state to the catalog, or remove it; return the index.

        If its token is denied, other tokens are tried, except within a `registering` block. Raises
        `Denied` if none of them may write it.
        """
        registration = self._local.in_raft(key)
        token = AGENT if registration is None else registration.token
        try:
            index = await self._write_as(token, key)
        except Denied as denial:
            if key in self._pending_registrations:
                raise
            index = await self._retry_with_other_tokens(key, denial)
        is_deregistered = key not in self._local.registrations
        if is_deregistered:
            self._latest_tokens.pop(key, None)
        return index

    def _known_tokens(self) -> list[str]:
        """Return the distinct tokens that have made or changed any registration."""
        tokens = list(self._latest_tokens.values())
        tokens += [registration.token for registration in self._local.registrations.values()]
        return [token for token in dict.fromkeys(tokens) if token != AGENT]

    async def _write_as(self, token: str, key: str) -> int:
        """Write a registration with one token. Register the node again if it is missing."""
        try:
            return await self._send(self.servers(token), key)
        except Refused as refusal:
            if refusal.code != UNKNOWN_NODE:
                raise
        await self.add_node()  # somebody has removed the node from the catalog
        return await self._send(self.servers(token), key)

    async def _send(self, servers: Servers, key: str) -> int:
        """Send the command that stores a registration, or removes it if it is not in Raft."""
        node = self._local.node.name
        registration = self._local.in_raft(key)
        if registration is None:
            return await servers.do(Services.deregister_service, node, key)
        service = registration.service.without_credentials() if registration.service else None
        states = tuple(registration.states.values())
        return await servers.do(Services.sync, node, service, states, retag=registration.retagged)

    async def _retry_with_other_tokens(self, key: str, denial: Exception) -> int:
        """Write a registration with the fallback tokens, and return the index.

        If all are denied, raise `denial`. Before that, try to remove the service if it is critical
        or draining, because the catalog would otherwise keep showing it as healthy.
        """
        for token in self._fallback_tokens(key, denial):
            with suppress(Denied):
                return await self._write_as(token, key)
        if self._is_critical_or_terminating(key):
            with suppress(Denied):
                await self._remove_with_agent_token(key)
        raise denial

    async def _remove_with_agent_token(self, key: str) -> None:
        """Remove a service from the catalog. The agent's token needs access only to its node."""
        await self.servers().do(Services.deregister_service, self._local.node.name, key)
        text = "removed service %(service)r: it is critical or draining, and has no valid token"
        log_event(INFO, "service_abandoned", text, service=key)

    def _fallback_tokens(self, key: str, denial: Exception) -> list[str]:
        """Return the tokens to try, in order, after a registration's own token was denied."""
        registration = self._local.registrations.get(key)
        if registration is not None:
            is_unverified = registration.token != AGENT and not registration.source.accepted
            if is_unverified:
                return []  # its token may never have been permitted to register it
        tokens = []
        if key in self._latest_tokens:
            tokens.append(self._latest_tokens[key])
        if isinstance(denial, TokenNotFound):
            tokens.append(AGENT)
        return tokens

    def _is_critical_or_terminating(self, key: str) -> bool:
        registration = self._local.registrations.get(key)
        if registration is None or registration.service is None:
            return False
        if registration.service.terminating:
            return True
        return any(state.status is Status.CRITICAL for state in registration.states.values())
