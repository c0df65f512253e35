"""Checks the tokens of this agent's gossip instances again, which no server ever does.

An instance may have been registered while the agent checked no tokens: before it joined, or before
the cluster enforced them. So the agent reviews its instances when it starts, and when the mode
changes. A denied instance stays registered, but is not published until its token is permitted.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from logging import WARNING
from math import inf
from typing import Final, TypeAlias

import trio

from catalog._agent.local.registrations import LocalState
from catalog._cluster.log import log_event
from catalog._registry.services.values import GOSSIP
from catalog.errors import QuorumError

MayRegister: TypeAlias = Callable[[str, str], Awaitable[bool]]
"""Takes the name of a service and the secret of a token."""
TokenUse: TypeAlias = tuple[str, str]
"""The name of a service, and the secret of a token that has registered it."""

RECHECK_SECONDS: Final = 5.0
"""The interval at which a token is polled while it is denied, or cannot be resolved."""


class TokenReview:
    """Tracks the local gossip instances whose tokens may not register them."""

    def __init__(
        self, local: LocalState, may_register: MayRegister, on_change: Callable[[], None]
    ) -> None:
        self._local = local
        self._may_register = may_register
        self._on_change = on_change
        self.denied: set[TokenUse] = set()
        """The instances of these services and tokens are not published."""
        self._mode_changed = trio.Event()

    def restart(self) -> None:
        """Check all tokens again, because the mode of access control has changed."""
        self._mode_changed.set()

    def permit(self, service: str, token: str) -> None:
        """Note that a token may register a service."""
        if (service, token) in self.denied:
            self.denied.remove((service, token))
            self._on_change()

    async def run(self) -> None:
        """Check all tokens after each `restart`, and poll those that are not permitted yet."""
        while True:
            self._mode_changed = trio.Event()
            pending = self.in_use()
            while not self._mode_changed.is_set():
                pending = await self.check(pending)
                timeout = RECHECK_SECONDS if pending else inf
                with trio.move_on_after(timeout):
                    await self._mode_changed.wait()

    async def check(self, uses: set[TokenUse]) -> set[TokenUse]:
        """Check whether tokens may register their services, and update `denied`.

        Return the pairs to check again later: those that are denied, or could not be checked.
        """
        in_use = self.in_use()
        self.denied &= in_use
        pending = uses & in_use
        for service, token in sorted(pending):
            try:
                is_permitted = await self._may_register(service, token)
            except QuorumError:
                continue  # gossip services must outlast an outage of the servers
            if is_permitted:
                pending.remove((service, token))
                self.permit(service, token)
            else:
                self._deny(service, token)
        return pending

    def _deny(self, service: str, token: str) -> None:
        """Note that a token may not register a service, and log that once."""
        if (service, token) in self.denied:
            return
        text = (
            "an instance of %(service)r is not published, because its token lacks "
            "'service:write': grant this permission, or register it with another token"
        )
        log_event(WARNING, "instance_withheld", text, service=service)
        self.denied.add((service, token))
        self._on_change()

    def in_use(self) -> set[TokenUse]:
        """Return the service name and the token of every claim that uses gossip replication.

        Older claims count too, because one takes over when the newest claim is released.
        """
        return {
            (claim.service.name, registration.sources[claim.owner].token)
            for registration in self._local.registrations.values()
            for claim in registration.record.claims
            if claim.service.replication == GOSSIP
        }
