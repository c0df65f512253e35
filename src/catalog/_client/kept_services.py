"""The provider's side of instances without an agent; see `catalog._registry.kept_services`.

A heartbeat renews the provider's claim, and writes it again if it has expired. A `registered` block
also keeps a `Providers.hold` call open, so that a server notices when the process is killed. If
that call fails, the block writes its claim again at once, which shows that it lives.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from logging import WARNING
from typing import Final
from uuid import uuid4

import trio
from attrs import evolve

from catalog._client.base import BaseCatalog
from catalog._client.registered import (
    REGISTER_PAUSE_SECONDS,
    Listing,
    open_registration,
    repeat_until_done,
)
from catalog._client.remote import RemoteAgent
from catalog._client.renewal import release_soon
from catalog._cluster.log import log_event
from catalog._node.local.registrar import Registrar
from catalog._node.providers import Providers
from catalog._node.route import HomeRoute
from catalog._registry.kept import Holder, Holders
from catalog._registry.kept_services import (
    KeptServices,
    Report,
    claim_key_of,
    key_of,
    node_name_of,
    ttl_of,
    why_agent_is_needed,
)
from catalog._registry.services.part import UNKNOWN_SERVICE
from catalog._registry.services.values import Service
from catalog.errors import (
    Indeterminate,
    NoLeader,
    NotRegistered,
    ProtocolError,
    QuorumError,
    Refused,
    ServersNeeded,
    Unavailable,
)
from quorumkit._tasks.backoff import pauses
from quorumkit._tasks.nursery import background_task

RENEW_FRACTION: Final = 1 / 3
"""The fraction of its TTL after which a block without a TTL check renews its claim."""
REWRITE_SECONDS: Final = 0.05
"""The pause between a lost connection and the next write."""
PROBE_SECONDS: Final = 4.0
"""A probe that takes longer than a dial has reached a frozen server, so the write is tried."""
FIND_SECONDS: Final = 2.0
"""How long a program with an agent asks the servers about an ID that its agent does not know."""
OWN_IDS_MAX: Final = 1024
"""How many service IDs a connection remembers as its own; the oldest is evicted."""
NO_PART: Final = (
    "the servers cannot keep services: upgrade all of them, or add the part `kept_services` to "
    "their registry, and restart this program"
)


class OwnClaim:
    """One registration that this program has with the servers."""

    def __init__(
        self, catalog: BaseCatalog, service: Service, datacenter: str, holder: Holder | None
    ) -> None:
        self.service, self.holder, self.listing = service, holder, Listing()
        self._catalog, self._datacenter = catalog, datacenter
        self._report: Report | None = None
        self._written_at, self._reported_at = 0, trio.current_time()
        self._write_lock = trio.Lock()
        self.is_revoked = False
        """True once somebody has deregistered the instance. Only `define` brings it back."""

    async def define(self, catalog: BaseCatalog, service: Service) -> int:
        """Register this definition as the instance's newest, and return the index."""
        async with self._write_lock:
            holder = self.holder and evolve(self.holder, begins=True)
            index = await catalog.do(KeptServices.register, service, self._datacenter, holder, None)
            self.service, self._written_at, self.is_revoked = service, index, False
            self._catalog, self._reported_at = catalog, trio.current_time()
        return index

    def is_like(self, service: Service) -> bool:
        """Return whether a service with the same ID is a new definition of this instance."""
        is_same = service.id != service.name or service.address == self.service.address
        return is_same and not why_agent_is_needed(service)

    async def redefine(self, catalog: BaseCatalog, service: Service) -> int:
        """Like `define`, but leave nothing behind at the former address."""
        former_key = key_of(self.service)
        index = await self.define(catalog, service)
        if self.holder is None and former_key != key_of(service):  # the servers move only a block
            with suppress(NotRegistered):
                await _change_kept(lambda key: catalog.do(KeptServices.deregister, key), former_key)
        return index

    async def change(self, change: Callable[[str], Awaitable[int]]) -> int:
        """Apply a command to the instance, even if it has expired and would return unchanged."""
        with suppress(NotRegistered):
            return await _change_kept(change, key_of(self.service))
        await self._send(self._write_again)
        return await _change_kept(change, key_of(self.service))

    async def heartbeat(self, catalog: BaseCatalog, report: Report) -> None:
        """Renew the claim, or write it again. `catalog` has the token to use from now on."""
        self._catalog, self._report, self._reported_at = catalog, report, trio.current_time()
        try:
            await self._send(self._renew)
        finally:
            self._reported_at = trio.current_time()

    async def _send(self, write: Callable[[], Awaitable[None]]) -> None:
        """Run one of the two writes below, and note what it reveals about the instance."""
        try:
            if self.is_revoked:
                return
            if not self.listing.connected:
                await self._probe()
            await write()
        except (QuorumError, Refused) as error:
            self.listing.connected = False
            if not isinstance(error, Refused) or error.code != UNKNOWN_SERVICE:
                raise
            self.is_revoked = True
            text = "service %(service)r was deregistered while this program provides it"
            log_event(WARNING, "service_revoked", text, service=self.service.id)
        self.listing.connected = not self.is_revoked

    async def _probe(self) -> None:
        """Raise an error at once if the outage continues.

        A write would redial for its whole timeout. If all providers did that, they would reach a
        returning server in the same second, and their handshakes would time out again and again.
        """
        with trio.move_on_after(PROBE_SECONDS), suppress(NoLeader):  # an election may be ending
            await self._catalog.call(HomeRoute.diagnose)

    async def _renew(self) -> None:
        if not self._written_at:  # the servers may still have a revoked claim with the same key
            await self._write_again()
            return
        key, claim = key_of(self.service), claim_key_of(self.service, self.holder)
        written_at = self._written_at if self.holder else 0  # other programs may share the claim
        report = self._report or Report()
        if not await self._catalog.do(KeptServices.heartbeat, key, report, claim, written_at):
            await self._write_again()

    async def _write_again(self) -> None:
        async with self._write_lock:
            arguments = self.service, self._datacenter, self.holder, self._report
            self._written_at = await self._catalog.do(KeptServices.register, *arguments)

    # The tasks of a block.

    async def send_heartbeats(self) -> None:
        """Renew the claim while its service has no TTL check, to which the program would report."""
        while True:
            await trio.sleep(RENEW_FRACTION * ttl_of(self.service))
            if not self.service.checks:
                await self._send_until_done(self._renew)

    async def stay_connected(self) -> None:
        """Show a server that this process lives, and write the claim after each lost connection."""
        assert self.holder is not None, "only a block has a connection"
        while True:
            await self._hold_until_lost(self.holder)
            await trio.sleep(REWRITE_SECONDS)
            # With a new attempt, the servers ignore a late report of the old connection.
            self.holder = evolve(self.holder, attempt=self.holder.attempt + 1)
            await self._send_until_done(self._write_if_alive)

    async def _hold_until_lost(self, holder: Holder) -> None:
        for pause in pauses(*REGISTER_PAUSE_SECONDS, self._catalog.random):
            try:
                await self._catalog.call(Providers.hold, holder)
            except Indeterminate:
                return
            except QuorumError:  # no server has got the call, so none will report its end
                await trio.sleep(pause)

    async def _write_if_alive(self) -> None:
        """Write the claim again, unless the program has stopped its heartbeats."""
        is_silent = trio.current_time() > self._reported_at + ttl_of(self.service)
        if not (self.service.checks and is_silent):
            await self._write_again()

    async def _send_until_done(self, write: Callable[[], Awaitable[None]]) -> None:
        await repeat_until_done(partial(self._send, write), self.service.id, self._catalog.random)

    async def release(self) -> None:
        """End a block's claim. If that fails, it expires."""
        assert self.holder is not None, "only a block's claim is released"
        with suppress(QuorumError):
            await self._catalog.do(Holders.release, self.holder.id)


class ServiceRouter:
    """Sends each call about a service to whoever has the service: its agent, or the servers.

    The handles of one connection share this object, so each method takes the calling handle.
    """

    def __init__(self, remote: RemoteAgent | None) -> None:
        """`remote` is `None` if the agent runs in this process."""
        self._remote = remote
        self._claims: dict[str, list[OwnClaim]] = {}
        """This program's claims by service ID."""
        self._own_ids: dict[str, None] = {}
        """The IDs that this program has ever registered. Other providers may use them too, and a
        late `deregister` or `heartbeat` must not reach their instances."""

    async def register(self, catalog: BaseCatalog, service: Service, *, keep: bool) -> int:
        """See `Catalog.register`. Within a `registered` block, it redefines the block's service."""
        replaced = [claim for claim in self.claims_on(service.id) if claim.is_like(service)]
        if claim := replaced[-1] if replaced else await self._new_claim(catalog, service, None):
            try:
                index = await claim.redefine(catalog, service)
            except (Unavailable, Indeterminate):
                if not replaced:  # a heartbeat may write it, and `deregister` must find it
                    self._add(claim)
                raise
            except ProtocolError:
                self.forget(service.id)
                self._warn_of_agent(service, NO_PART)
            else:
                if not replaced:
                    self._add(claim)
                return index
        return await catalog.call(Registrar.register, service, keep=keep)

    @asynccontextmanager
    async def registered(
        self, catalog: BaseCatalog, service: Service, *, needs_servers: bool = True
    ) -> AsyncIterator[Listing]:
        """See `Catalog.registered`, and for `needs_servers`, `open_registration`."""
        async with AsyncExitStack() as stack:
            listing = None
            if claim := await self._new_claim(catalog, service, Holder(uuid4().hex, begins=False)):
                try:
                    listing = await stack.enter_async_context(self._keep(catalog, claim))
                except ProtocolError:
                    self._warn_of_agent(service, NO_PART)
            if listing is None:
                at_agent = open_registration(catalog, service, needs_servers=needs_servers)
                listing = await stack.enter_async_context(at_agent)
            yield listing

    async def heartbeat(self, catalog: BaseCatalog, service_id: str, report: Report) -> None:
        """See `Catalog.heartbeat`."""
        if claims := [claim for claim in self.claims_on(service_id) if claim.service.checks]:
            for claim in claims:
                await claim.heartbeat(catalog, report)
            if all(claim.is_revoked for claim in claims):
                raise NotRegistered(f"service {service_id!r} was deregistered: register it again")
        elif self.claims_on(service_id):
            raise NotRegistered(
                f"service {service_id!r} has no TTL check that could take a heartbeat"
            )
        else:
            key = await self._find(catalog, service_id) if await self._lacks_agent() else ""
            if key == "" or not await catalog.do(KeptServices.heartbeat, key, report):
                await catalog.call(Registrar.heartbeat, service_id, report.status, report.output)

    async def change(
        self,
        catalog: BaseCatalog,
        service_id: str,
        at_agent: Callable[[], Awaitable[int]],
        at_servers: Callable[[str], Awaitable[int]],
        *,
        is_removal: bool = False,
    ) -> int:
        """Change a service wherever it is, and return the index. `at_servers` gets `NODE/ID`."""
        if own := {key_of(claim.service): claim for claim in self.claims_on(service_id)}:
            return max([await claim.change(at_servers) for claim in own.values()])
        if await self._lacks_agent():
            key = await self._find(catalog, service_id)
            return await (_change_kept(at_servers, key) if key else at_agent())
        try:
            return await at_agent()
        except NotRegistered:
            key = ""
            with trio.move_on_after(FIND_SECONDS), suppress(Unavailable, ServersNeeded):
                # A stop script may repeat `deregister("web")`, and means only its own machine.
                key = await self._find(catalog, service_id, default_ids=not is_removal)
            if not key:
                raise
        return await _change_kept(at_servers, key)

    @property
    def kept_ids(self) -> list[str]:
        """The IDs of this program's services that the servers keep."""
        return list(self._claims)

    def claims_on(self, service_id: str) -> list[OwnClaim]:
        """Return this program's claims on a service ID, oldest first."""
        return list(self._claims.get(service_id, ()))

    def node_with(self, check_ids: Iterable[str]) -> str:
        """Return the node of this program's claim that has these checks, or an empty string."""
        services = (claim.service for claims in self._claims.values() for claim in claims)
        found = (it for it in services if it.named_checks().keys() >= set(check_ids))
        return next(map(node_name_of, found), "")

    def forget(self, service_id: str, key: str = "") -> None:
        """Drop the claims of `register` on a service that has ended, or only on one `NODE/ID`."""
        for claim in self.claims_on(service_id):
            if claim.holder is None and key in ("", key_of(claim.service)):
                self._remove(claim)

    @asynccontextmanager
    async def _keep(self, catalog: BaseCatalog, claim: OwnClaim) -> AsyncIterator[Listing]:
        self._add(claim)
        try:
            claim.listing = Listing(await claim.define(catalog, claim.service))
            async with (
                background_task(catalog.nursery, claim.stay_connected),
                background_task(catalog.nursery, claim.send_heartbeats),
            ):
                yield claim.listing
        finally:
            self._remove(claim)
            self.forget(claim.service.id, key_of(claim.service))
            await release_soon(claim.release, catalog.nursery)

    def _add(self, claim: OwnClaim) -> None:
        self._claims.setdefault(claim.service.id, []).append(claim)

    def _remove(self, claim: OwnClaim) -> None:
        self._claims[claim.service.id].remove(claim)
        if not self._claims[claim.service.id]:
            del self._claims[claim.service.id]

    async def _new_claim(
        self, catalog: BaseCatalog, service: Service, holder: Holder | None
    ) -> OwnClaim | None:
        """Return a claim for a service, or `None` if the service belongs to an agent."""
        if self._remote is None:
            return None
        self._own_ids[service.id] = None
        if len(self._own_ids) > OWN_IDS_MAX:
            del self._own_ids[next(iter(self._own_ids))]
        reason = why_agent_is_needed(service)
        # `register` at a local server stays there, even if it describes another machine.
        if await self._remote.has_agent(service.address if holder and not reason else ""):
            return None
        if reason:
            self._warn_of_agent(service, reason)
            return None
        return OwnClaim(catalog, service, await self._remote.datacenter(), holder)

    async def _lacks_agent(self) -> bool:
        return self._remote is not None and not await self._remote.has_agent()

    async def _find(
        self, catalog: BaseCatalog, service_id: str, *, default_ids: bool = True
    ) -> str:
        """Return `NODE/ID` of another program's kept instance with this ID, or an empty string."""
        keys: tuple[str, ...] = ()
        if service_id and service_id not in self._own_ids:
            with suppress(ProtocolError):  # the servers lack the part
                keys = await catalog.read(KeptServices.find, service_id, default_ids=default_ids)
        if len(keys) > 1:
            raise NotRegistered(
                f"{service_id!r} is the ID of {len(keys)} instances on other nodes: name one as "
                f"NODE/ID, such as {keys[0]!r}"
            )
        return keys[0] if keys else ""

    def _warn_of_agent(self, service: Service, reason: str) -> None:
        assert self._remote is not None, "only a connection can lack an agent"
        self._remote.warn_of_server(f"service {service.id!r}", reason)


async def _change_kept(change: Callable[[str], Awaitable[int]], key: str) -> int:
    try:
        return await change(key)
    except Refused as refused:
        if refused.code != UNKNOWN_SERVICE:
            raise
        raise NotRegistered(refused.detail) from None
