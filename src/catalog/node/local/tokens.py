"""The tokens with which an agent writes its registrations, also after some of them have ended.

The catalog must learn that an instance has died, whatever has happened to the token that registered
it. So a write that is denied is repeated with the token that last changed the registration here,
and then, if its own token no longer exists, with that of the agent. If all are denied, an instance
that is out of use is removed: for that the agent's token needs only its node.

No other token is tried for a definition that the servers have never accepted.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from logging import INFO
from typing import Final

from catalog.errors import CatalogError, PermissionDenied, TokenNotFound
from catalog.node.local.batch_writes import write_batches
from catalog.node.local.difference import Change
from catalog.node.local.registrations import NODE, LocalState
from catalog.registry.services.checks import Status
from catalog.features.services.commands import DeregisterService
from catalog.features.services.queries import GetNode
from catalog.registry.services.values import RAFT, NodeView
from catalog.log import log_event
from catalog.rpc.request import Ask, Request
from catalog.store.query import Reply

AGENT: Final = ""
"""A request without a token gets that of the agent."""


class TokenWriter:
    """Reads and writes this agent's node in the catalog."""

    def __init__(self, ask: Ask, local: LocalState) -> None:
        self._ask = ask
        self._local = local
        self._latest: dict[str, str] = {}
        """The token of the last request that changed each registration."""
        self._registering: Counter[str] = Counter()

    def note(self, key: str, request: Request[object]) -> None:
        """Remember the token of a request that was permitted to change a registration."""
        if request.acl_token and self._local.in_raft(key) is not None:
            self._latest[key] = request.acl_token

    @contextmanager
    def registering(self, key: str) -> Iterator[None]:
        """Write a registration only with its own token, so that the servers decide about it."""
        self._registering[key] += 1
        try:
            yield
        finally:
            self._registering[key] -= 1
            if not self._registering[key]:
                del self._registering[key]

    async def read(self) -> Reply[NodeView | None]:
        """Read the node with the agent's token; if that has ended, with another one."""
        name = self._local.node.name
        try:
            return await self._ask(GetNode(name, replication=RAFT))
        except TokenNotFound:
            own = (one.token for one in self._local.registrations.values())
            for token in dict.fromkeys(filter(None, (*self._latest.values(), *own))):
                with suppress(TokenNotFound):
                    return await self._ask(GetNode(name, replication=RAFT, acl_token=token))
            raise

    async def write(self, changes: Sequence[Change]) -> tuple[int, dict[str, CatalogError]]:
        """Write changes; return the index of the last one, and the errors by registration."""
        known = self._local.registrations
        tokens = {key: known[key].token for key, _ in changes if key in known}
        index, errors = await write_batches(self._ask, changes, tokens)
        for key, error in list(errors.items()):
            if isinstance(error, PermissionDenied) and key not in self._registering:
                own = [change for change in changes if change[0] == key]
                if again := await self._write_again(key, own, error):
                    index = max(index, again)
                    del errors[key]
        for key, _ in changes:
            if key not in known and key not in errors:
                self._latest.pop(key, None)
        return index, errors

    async def _write_again(self, key: str, changes: Sequence[Change], denial: Exception) -> int:
        """Try the other tokens for one registration; return the index, or 0 if all are denied."""
        tokens = [self._latest[key]] if key in self._latest else []
        if isinstance(denial, TokenNotFound):
            tokens.append(AGENT)
        known = self._local.registrations.get(key)
        for token in () if known and known.token and not known.accepted else tokens:
            index, errors = await write_batches(self._ask, changes, {key: token})
            if not errors:
                return index
        if key != NODE and self._is_out_of_use(key):
            removal = key, DeregisterService(self._local.node.name, key)
            if not (await write_batches(self._ask, [removal], {}))[1]:
                text = "service %(service)r is out of use and has no valid token, so it is removed"
                log_event(INFO, "service_abandoned", text, service=key)
        return 0

    def _is_out_of_use(self, key: str) -> bool:
        found = self._local.registrations.get(key)
        if found is None or found.service is None:
            return False
        states = found.states.values()
        return found.service.terminating or any(one.status is Status.CRITICAL for one in states)
