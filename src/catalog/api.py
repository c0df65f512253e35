"""The methods of the catalog, for agents in this process and in others.

    async with open_catalog(config) as catalog: ...     # an agent in this process
    async with connect("127.0.0.1:8300") as catalog: ...  # an agent in another

From code that does not use trio: `catalog.aio`, `catalog.blocking`.

Each method sends one request; `ask` brings it to an agent that can answer
it.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path
from typing import Any, TypedDict, TypeVar, Unpack, overload
from uuid import uuid4

from catalog.config.tls import Trust
from catalog.features.kv.commands import Acquire, DeleteKey, PutKey, Release
from catalog.client.locks import ClientContext, Held, LiveSession, open_session
from catalog.features.kv.queries import Get, Items, Keys
from catalog.features.kv.subscription import KeySubscription
from catalog.features.kv.table import KEY_TABLE
from catalog.registry.keys.values import FencingToken, KeyValue
from catalog.client.registered import Listing, open_registration
from catalog.features.local.requests import (
    Deregister,
    DeregisterLocalCheck,
    Drain,
    Heartbeat,
    Maintain,
    Register,
    RegisterLocalCheck,
)
from catalog.registry.services.checks import GOSSIP_CHECK, Check, Status
from catalog.features.services.mixed import GossipNames, MixedSubscription
from catalog.features.services.queries import Lookup, Nodes, Services, answer_of
from catalog.client.subscriptions import Subscription
from catalog.registry.services.values import Answer, NodeView, Service
from catalog.features.sessions.table import CreateSession, DestroySession, RenewSession, Sessions
from catalog.registry.sessions.values import Behaviour, SessionRecord
from catalog.client.base import Registry, Scoped
from catalog.client.remote import HOLD_SECONDS, connect_node
from catalog.rpc.request import Consistency
from catalog.store.command import Applied, Command, Refused
from catalog.store.content import BaseTable
from catalog.store.query import WAIT_SECONDS_MAX
from catalog.store.topics import PREFIX
from catalog.registry.transactions import Transaction
from catalog.store.write import Write
from catalog.watch.subscriptions import Subscribing, TableSubscription
from quorumkit.caching import cached_property

T = TypeVar("T")

SESSION_SECONDS = 15.0
"""The default of a session's TTL and lock-delay."""


class SessionSettings(TypedDict, total=False):
    """The settings of a lock's session; see `Catalog.session`."""

    ttl: float
    lock_delay: float
    behaviour: Behaviour
    service_checks: Sequence[str]


class Catalog(Registry):
    """A service registry and key-value store.

    Methods raise `Unavailable`, or a subclass of it, when nothing was done and a retry is safe, and
    `Indeterminate` when a write may or may not have happened; see `catalog.errors`. Indexes are log
    indexes. Reads see all earlier writes, unless they are `STALE`.

    However the block of `registered` or of a lock ends, also if it is cancelled, its registration
    or lock is released within a few seconds. A session or lock that is lost earlier cancels its
    block and raises `SessionLost`; see `catalog.client.locks`.
    """

    def at(self, datacenter: str) -> Catalog:
        """Return the catalog of another data centre, with the same methods.

        Methods that concern the agent itself, such as `register`, raise `ValueError`. All others
        raise `NoPath` if no server there is known or can be reached.
        """
        return ScopedCatalog(self, datacenter=datacenter)

    def with_token(self, secret: str) -> Catalog:
        """Return the same catalog for the holder of an access token.

        See docs/registries/access-control.md.
        """
        return ScopedCatalog(self, acl_token=secret)

    # Services.

    async def register(self, service: Service, *, keep: bool | None = None) -> int:
        """Register a service on the agent's node; return the index at which the catalog has it.

        The agent stores the service before it writes to the catalog, and repairs the catalog from
        then on. So after `Unavailable` or `Indeterminate` the service is registered with the agent,
        and appears in the catalog as soon as possible. Call `deregister` to prevent that.

        Args:
            service: the service.
            keep: true to register the service again after a restart of the agent, which needs a
                `data_dir`. By default true if the agent runs in another process.

        """
        return await self.ask(Register(service, keep=self.is_remote if keep is None else keep))

    async def deregister(self, service_id: str) -> int:
        """Remove a service; if the catalog cannot be written now, that happens later.

        Raises:
            NotRegistered: the agent has no such service.

        """
        return await self.ask(Deregister(service_id))

    async def drain(self, service_id: str, *, terminating: bool = True) -> int:
        """Start or stop draining a service: it serves its present clients and gets no new ones.

        Consumers see `Service.terminating`, and the instance is not healthy.

        Raises:
            NotRegistered: the agent has no such service.

        """
        return await self.ask(Drain(service_id, terminating))

    async def maintain(self, service_id: str = "", *, enable: bool = True, reason: str = "") -> int:
        """Start or end the maintenance of a service, or of the whole node if the ID is empty.

        Consumers see a critical check, whose notes are the reason.

        Raises:
            NotRegistered: the agent has no such service.

        """
        return await self.ask(Maintain(service_id, enable, reason))

    async def register_check(self, check: Check, service_id: str = "") -> int:
        """Register a check of a service of the agent, or of its node if the ID is empty.

        Raises:
            NotRegistered: the agent has no such service.

        """
        return await self.ask(RegisterLocalCheck(check, service_id))

    async def deregister_check(self, check_id: str) -> int:
        """Remove a check.

        Raises:
            NotRegistered: the agent has no such check.

        """
        return await self.ask(DeregisterLocalCheck(check_id))

    async def heartbeat(
        self, service_id: str, status: Status = Status.PASSING, output: str = ""
    ) -> None:
        """Report a status to all TTL checks of a service.

        Raises:
            NotRegistered: the agent has no such service, or it has no TTL check.

        """
        await self.ask(Heartbeat(service_id, status, output))

    def registered(self, service: Service) -> AbstractAsyncContextManager[Listing]:
        """Register a service during the block.

        Several processes may register the same ID, such as the workers of a web server, or an old
        and a new release. The service stays until the last of their blocks ends, and has the
        definition of the newest one that is left. A process that is killed counts as ended. The
        registration is repeated after a restart of the agent. The end of the block removes it even
        if the token has expired meanwhile. The block's value is the index of the registration, with
        an attribute `connected`, which is false while the agent may not have the service.

        Leaving takes two seconds at most. If the agent cannot be reached then, or if the last
        process is killed, the service stays registered, and is critical at once: a TTL check with
        `deregister_critical_after` removes it.
        """
        return open_registration(self, service)

    async def lookup(
        self,
        name: str,
        *,
        healthy: bool = True,
        tag: str | None = None,
        near: str = "",
        consistency: Consistency = Consistency.DEFAULT,
        max_age: float | None = None,
    ) -> Answer:
        """Return the instances of a service; an unknown service has none.

        Args:
            name: the name of the service.
            healthy: true for healthy instances only.
            tag: return only instances with this tag.
            near: the name of a node; the nearest instances come first.
            consistency: the required consistency.
            max_age: accept a cached result of the agent that was current at most this number of
                seconds ago; while no server responds, it may be older: see `Answer.age`.

        Raises:
            PermissionDenied: the token may read none of the instances.
            Unavailable: it is not known whether there are any.

        """
        reply = await self.ask(
            Lookup(name, healthy, tag, near=near, consistency=consistency, max_age=max_age)
        )
        return answer_of(reply)

    async def wait_change(
        self,
        name: str,
        after: int,
        timeout: float = 300.0,  # noqa: ASYNC109 - the server's, as Consul's `wait`
        *,
        healthy: bool = True,
        tag: str | None = None,
    ) -> Answer:
        """Return the instances as soon as the service's index is above `after`.

        After `timeout` seconds without a change, return them as they are. A change may concern
        instances that `healthy` or `tag` leave out.
        """
        wait = min(timeout, WAIT_SECONDS_MAX)
        reply = await self.ask(
            Lookup(name, healthy, tag, consistency=Consistency.STALE, after=after, wait=wait)
        )
        return answer_of(reply)

    async def services(
        self, *, consistency: Consistency = Consistency.DEFAULT
    ) -> dict[str, tuple[str, ...]]:
        """Return the names of all services, each with the tags of its instances."""
        return (await self.ask(Services(consistency=consistency))).value

    async def nodes(
        self, *, consistency: Consistency = Consistency.DEFAULT
    ) -> tuple[NodeView, ...]:
        """Return all nodes with their health and their instances, sorted by name."""
        return (await self.ask(Nodes(consistency=consistency))).value

    # Keys.

    async def get(
        self, key: str, *, consistency: Consistency = Consistency.DEFAULT
    ) -> KeyValue | None:
        """Return a key with its value, or `None` if there is no such key."""
        return (await self.ask(Get(key, consistency=consistency))).value

    async def keys(
        self, prefix: str = "", *, consistency: Consistency = Consistency.DEFAULT
    ) -> tuple[str, ...]:
        """Return the keys that start with `prefix`, sorted."""
        return (await self.ask(Keys(prefix, consistency=consistency))).value

    async def put(self, key: str, value: bytes, *, flags: int = 0, cas: int | None = None) -> int:
        """Write a key; return the index of the entry.

        Args:
            key: its name.
            value: at most 512 KiB.
            flags: a number for the application's own use.
            cas: write only if the key's `modify_index` is this; 0: only if it does not exist.

        Raises:
            Refused: the comparison failed; the key is unchanged.

        """
        return (await self._apply(PutKey(key, value, flags=flags, cas=cas))).index

    async def delete(self, key: str, *, cas: int | None = None, recurse: bool = False) -> int:
        """Delete a key, or with `recurse` all keys that start with it; return the entry's index.

        Raises:
            Refused: the comparison with `cas` failed; nothing was deleted.

        """
        return (await self._apply(DeleteKey(key, cas=cas, recurse=recurse))).index

    async def items(
        self, prefix: str = "", *, consistency: Consistency = Consistency.DEFAULT
    ) -> tuple[KeyValue, ...]:
        """Return the keys that start with `prefix`, with their values, sorted by key."""
        return (await self.ask(Items(prefix, consistency=consistency))).value

    async def transact(self, steps: Iterable[Command[Any]]) -> Applied:
        """Carry out all of these steps, in order, or none of them.

        The result has a part for each step, with the values that it read or wrote. A transaction
        that only reads needs no log entry.

        Raises:
            Refused: a step failed, and nothing changed. `applied.parts` has the result of each.

        """
        return await self._apply(Transaction(tuple(steps)))

    # Sessions and locks.

    async def create_session(
        self,
        node: str,
        *,
        name: str = "",
        ttl: float | None = None,
        behaviour: Behaviour = Behaviour.RELEASE,
        lock_delay: float = 15.0,
        checks: Iterable[str] = (GOSSIP_CHECK,),
    ) -> str:
        """Create a session on a node; return its ID.

        Args:
            node: the session ends with this node.
            name: shown to users.
            ttl: seconds in which the session must be renewed; `None`: it needs no renewal.
            behaviour: what happens to the session's keys when it ends.
            lock_delay: seconds for which no session can acquire these keys after that.
            checks: IDs of checks of the node or its services; the session ends when one of them
                becomes critical.

        Raises:
            Refused: the node or a check is unknown, or a check is critical.

        """
        session = SessionRecord(
            str(uuid4()),
            node,
            name=name,
            ttl=ttl,
            behaviour=behaviour,
            lock_delay=lock_delay,
            node_checks=tuple(checks),
        )
        await self._apply(CreateSession(session))
        return session.id

    async def renew_session(self, session: str) -> bool:
        """Renew a session for another TTL; return false if it has ended, and with it its locks."""
        return await self.ask(RenewSession(session)) is not None

    async def destroy_session(self, session: str) -> int:
        """End a session and release its keys; an unknown session is not an error."""
        return (await self._apply(DestroySession(session))).index

    async def sessions(
        self, node: str = "", *, consistency: Consistency = Consistency.DEFAULT
    ) -> tuple[SessionRecord, ...]:
        """Return all sessions, or those of a node, sorted by ID."""
        return (await self.ask(Sessions(node, consistency=consistency))).value

    async def acquire(
        self, key: str, session: str, value: bytes = b"", *, flags: int = 0
    ) -> FencingToken:
        """Write a key and hold it; return the fencing token.

        The protected resource must refuse a lower `lock_index` than the highest that it has seen,
        because a lock alone does not stop a holder that was paused.

        Raises:
            Refused: another session holds it (`LOCKED`), one that held it ended a moment ago
                (`LOCK_DELAYED`), or this session has ended (`UNKNOWN_SESSION`).

        """
        applied = await self._apply(Acquire(key, value, session, flags=flags))
        (entry,) = applied.values
        assert isinstance(entry, KeyValue), "acquiring makes a key"
        return entry.token

    async def release(self, key: str, session: str, value: bytes = b"", *, flags: int = 0) -> int:
        """Write a key that the session holds, and release it; return the entry's index.

        Raises:
            Refused: the session does not hold the key.

        """
        return (await self._apply(Release(key, value, session, flags=flags))).index

    def session(
        self,
        name: str = "",
        *,
        ttl: float = SESSION_SECONDS,
        lock_delay: float = SESSION_SECONDS,
        behaviour: Behaviour = Behaviour.RELEASE,
        service_checks: Sequence[str] = (),
    ) -> AbstractAsyncContextManager[LiveSession]:
        """Keep a session alive during the block.

        Args:
            name: shown to users.
            ttl: seconds without a renewal after which the session may end; it ends before twice
                that time.
            lock_delay: seconds for which no session can acquire the keys of a session that was
                lost.
            behaviour: what happens to the session's keys at its end.
            service_checks: IDs of checks on the agent's node. The session ends when one of them
                becomes critical, which is sooner than its TTL if a process is killed.

        Raises:
            SessionLost: the session ended before the block, which was cancelled.
            Refused: one of the checks is unknown or critical.

        """
        wanted = SessionRecord(
            str(uuid4()), "?", name, behaviour, ttl, lock_delay, service_checks=service_checks
        )
        return open_session(ClientContext(self.ask, self.nursery, self.random), wanted)

    @asynccontextmanager
    async def lock(
        self,
        key: str,
        value: bytes = b"",
        **session: Unpack[SessionSettings],
    ) -> AsyncIterator[Held]:
        """Hold a key during the block, with a new session; wait until the key is free.

        async with catalog.lock("jobs/nightly") as held:
            await storage.write(data, fence=held.token.lock_index)

        The wait has no limit: use trio's. To hold several keys at once, open one `session` and use
        its `lock`. The arguments are those of `session`.

        Raises:
            SessionLost: the lock was lost before the end of the block, which was cancelled.

        """
        async with (
            self.session(f"lock {key}", **session) as live,
            live.lock(key, value) as held,
        ):
            yield held

    @asynccontextmanager
    async def semaphore(
        self,
        prefix: str,
        limit: int,
        value: bytes = b"",
        **session: Unpack[SessionSettings],
    ) -> AsyncIterator[Held]:
        """Hold one of the keys `prefix/0` to `prefix/limit-1`: at most `limit` blocks at a time.

        All users of a prefix must give the same limit. Otherwise as `lock`, with a fencing token
        for each key.
        """
        async with (
            self.session(f"semaphore {prefix}", **session) as live,
            live.slot(prefix, limit, value) as held,
        ):
            yield held

    @asynccontextmanager
    async def elected(
        self,
        name: str,
        value: bytes | None = None,
        **session: Unpack[SessionSettings],
    ) -> AsyncIterator[Held]:
        """Wait to be elected, and lead during the block; `name` is a key.

        `value` identifies the leader to others (see `leader`); by default it is the agent's name.
        Otherwise as `lock`: `SessionLost` means that leadership was lost.
        """
        async with self.session(f"election {name}", **session) as live:
            who = live.session.node.encode() if value is None else value
            async with live.lock(name, who) as held:
                yield held

    async def leader(
        self, name: str, *, consistency: Consistency = Consistency.DEFAULT
    ) -> bytes | None:
        """Return the value of an election's leader, or `None` if there is none."""
        found = (await self.ask(Get(name, consistency=consistency))).value
        return found.value if found is not None and found.session else None

    # Subscriptions.

    @cached_property
    def _gossip_names(self) -> GossipNames:
        return GossipNames(self.ask, self.nursery)

    @overload
    def subscribe(self, name: str) -> Subscribing[Subscription]: ...
    @overload
    def subscribe(
        self, table: BaseTable[T, Any], index: str = "", value: str = "", /
    ) -> Subscribing[TableSubscription[T]]: ...
    def subscribe(
        self, name: str | BaseTable[Any, Any], index: str = "", value: str = ""
    ) -> Subscribing[Any]:
        """Follow a service: first all its instances, then each change.

        async with catalog.subscribe("web") as web:
            async for news in web:  # a View, then Changes
                print(web.view.select(healthy=True))

        After a lost connection the subscription continues with another server, without a gap. Until
        then `web.view` still answers, and `web.age` says how old it is. No block is needed for the
        changes alone: `async for news in catalog.subscribe("web")`.

        With a table in place of the name, see `Registry.subscribe`.
        """
        if isinstance(name, BaseTable):
            return super().subscribe(name, index, value)
        one = MixedSubscription(name, self._transport, self._gossip_names, random=self.random)
        return Subscribing(one, self.nursery)

    def subscribe_keys(self, prefix: str = "") -> Subscribing[KeySubscription]:
        """Follow the keys under a prefix: first all of them, then each change.

        async with catalog.subscribe_keys("config/") as config:
            async for news in config:  # a tuple of KeyValues, then KeyChanges
                print(config.view)

        After a lost connection it continues without a gap. Of several changes of a key since the
        last answer only the last one is reported.
        """
        one = KeySubscription(KEY_TABLE, PREFIX, prefix, self._transport, random=self.random)
        return Subscribing(one, self.nursery)

    async def _apply(self, command: Command[Any]) -> Applied:
        applied: Applied = await self.ask(Write(command))
        if not applied.ok:
            raise Refused(applied)
        return applied


class ScopedCatalog(Scoped, Catalog):
    """The methods of `Catalog` for a registry that has the standard features."""


class Client(ScopedCatalog):
    """A connection to an agent in another process; made by `connect`."""


@asynccontextmanager
async def connect(
    address: str | Iterable[str],
    *,
    cluster: str | None = None,
    hold: float = HOLD_SECONDS,
    secret: str | None = None,
    secret_file: str | Path | None = None,
    trust: Trust | None = None,
    token: str = "",
    wait: bool = False,
) -> AsyncIterator[Client]:
    """Talk to an agent at `address` (`host:port`, or several) for as long as the block lasts.

    This is `connect_node`, which describes the arguments and the errors, with the methods of
    `Catalog`.
    """
    async with connect_node(
        address,
        cluster=cluster,
        hold=hold,
        secret=secret,
        secret_file=secret_file,
        trust=trust,
        token=token,
        wait=wait,
    ) as registry:
        yield Client(registry)
