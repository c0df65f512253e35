"""The methods of the catalog, for agents in this process and in others.

    async with open_catalog(config) as catalog: ...     # an agent in this process
    async with connect("127.0.0.1:8300") as catalog: ...  # an agent in another

From code that does not use trio: `catalog.aio`, `catalog.blocking`.

Each method is a short form of a call of the replicated class, or of a method that the agent offers.
"""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path
from typing import Any, TypedDict, TypeVar, Unpack
from uuid import uuid4

from attrs import asdict

from catalog._client.base import BaseCatalog
from catalog._client.key_subscription import KeySubscription
from catalog._client.locks import Held, LiveSession
from catalog._client.registered import Listing, open_registration
from catalog._client.remote import HOLD_SECONDS, RemoteAgent
from catalog._client.subscriptions import Subscribing, Subscription, answer_of
from catalog._cluster.membership import Membership
from catalog._cluster.status import AgentStatus
from catalog._config.addresses import parse_address
from catalog._config.tls import SecretTrust, Trust
from catalog._members import Member
from catalog._node.local.registrar import Registrar
from catalog._node.lookups import Lookups
from catalog._node.subscribers import Subscribers
from catalog._registry.base import BaseRegistry
from catalog._registry.calls import Reply
from catalog._registry.keys.part import Keys
from catalog._registry.keys.values import (
    FencingToken,
    KeyValue,
    check_deletion,
    check_key,
    check_write,
)
from catalog._registry.services.checks import GOSSIP_CHECK, Check, Status
from catalog._registry.services.values import Answer, NodeView, Service, View
from catalog._registry.sessions.part import Sessions
from catalog._registry.sessions.values import Behaviour, SessionRecord
from catalog._registry.standard import Registry
from catalog._registry.steps import RegisterService, Step
from catalog._registry.transactions import Aborted, Outcome, Transactions, check_steps, expanded
from catalog._rpc.connections import Connections
from catalog._rpc.handshake import Handshake
from catalog._servers.options import Consistency, ReadOptions
from catalog.errors import ConfigError, PermissionDenied, ProtocolError, TokenNotFound
from catalog.limits import WAIT_SECONDS_MAX
from quorumkit._net.addresses import address_list
from quorumkit._system import require_trio
from quorumkit._tasks.nursery import shielded_tasks
from quorumkit._tls.secret import read_secret

T = TypeVar("T")

SESSION_SECONDS = 15.0
"""The default of a session's TTL and lock-delay."""


class SessionSettings(TypedDict, total=False):
    """The settings of a lock's session; see `Catalog.session`."""

    ttl: float
    lock_delay: float
    behaviour: Behaviour
    service_checks: Sequence[str]


class Catalog(BaseCatalog):
    """A service registry and key-value store.

    Methods raise `Unavailable`, or a subclass of it, when nothing was done and a retry is safe, and
    `Indeterminate` when a write may or may not have happened; see `catalog.errors`. Indexes are log
    indexes. Reads see all earlier writes, unless they are `STALE`.

    However the block of `registered` or of a lock ends, also if it is cancelled, its registration
    or lock is released within a few seconds. A session or lock that is lost earlier cancels its
    block and raises `SessionLost`; see `catalog._client.locks`.
    """

    async def members(self) -> tuple[Member, ...]:
        """Return all members that the agent knows by gossip, including itself, sorted by name."""
        return await self.call(Membership.members)

    async def info(self) -> dict[str, Any]:
        """Return a summary of the agent: the fields of `AgentInfo`, as JSON values."""
        info = await self.call(AgentStatus.info)
        return {**asdict(info, recurse=False), "agent": info.agent.value, "peers": dict(info.peers)}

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
        keep = self.is_remote if keep is None else keep
        return await self.call(Registrar.register, service, keep=keep)

    async def deregister(self, service_id: str) -> int:
        """Remove a service; if the catalog cannot be written now, that happens later.

        Raises:
            NotRegistered: the agent has no such service.

        """
        return await self.call(Registrar.deregister, service_id)

    async def drain(self, service_id: str, *, terminating: bool = True) -> int:
        """Start or stop draining a service: it serves its present clients and gets no new ones.

        Consumers see `Service.terminating`, and the instance is not healthy.

        Raises:
            NotRegistered: the agent has no such service.

        """
        return await self.call(Registrar.drain, service_id, terminating=terminating)

    async def maintain(self, service_id: str = "", *, enable: bool = True, reason: str = "") -> int:
        """Start or end the maintenance of a service, or of the whole node if the ID is empty.

        Consumers see a critical check, whose notes are the reason.

        Raises:
            NotRegistered: the agent has no such service.

        """
        return await self.call(Registrar.maintain, service_id, enable=enable, reason=reason)

    async def register_check(self, check: Check, service_id: str = "") -> int:
        """Register a check of a service of the agent, or of its node if the ID is empty.

        Raises:
            NotRegistered: the agent has no such service.

        """
        return await self.call(Registrar.register_check, check, service_id)

    async def deregister_check(self, check_id: str) -> int:
        """Remove a check.

        Raises:
            NotRegistered: the agent has no such check.

        """
        return await self.call(Registrar.deregister_check, check_id)

    async def heartbeat(
        self, service_id: str, status: Status = Status.PASSING, output: str = ""
    ) -> None:
        """Report a status to all TTL checks of a service.

        Raises:
            NotRegistered: the agent has no such service, or it has no TTL check.

        """
        await self.call(Registrar.heartbeat, service_id, status, output)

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
        options = ReadOptions(consistency, max_age=max_age)
        reply = await self.call(Lookups.lookup, name, options, healthy=healthy, tag=tag, near=near)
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
        options = ReadOptions(Consistency.STALE, after=after, wait=min(timeout, WAIT_SECONDS_MAX))
        return answer_of(await self.call(Lookups.lookup, name, options, healthy=healthy, tag=tag))

    async def services(
        self, *, consistency: Consistency = Consistency.DEFAULT
    ) -> dict[str, tuple[str, ...]]:
        """Return the names of all services, each with the tags of its instances."""
        return (await self.call(Lookups.services, ReadOptions(consistency))).value

    async def nodes(
        self, *, consistency: Consistency = Consistency.DEFAULT
    ) -> tuple[NodeView, ...]:
        """Return all nodes with their health and their instances, sorted by name."""
        return (await self.call(Lookups.nodes, ReadOptions(consistency))).value

    # Keys.

    async def get(
        self, key: str, *, consistency: Consistency = Consistency.DEFAULT
    ) -> KeyValue | None:
        """Return a key with its value, or `None` if there is no such key."""
        check_key(key)
        return (await self.query(ReadOptions(consistency), Keys.get, key)).value

    async def keys(
        self, prefix: str = "", *, consistency: Consistency = Consistency.DEFAULT
    ) -> tuple[str, ...]:
        """Return the keys that start with `prefix`, sorted."""
        return (await self.query(ReadOptions(consistency), Keys.names, prefix)).value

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
        check_write(key, value, flags, cas)
        return await self.do(Keys.put, key, value, flags, cas)

    async def delete(self, key: str, *, cas: int | None = None, recurse: bool = False) -> int:
        """Delete a key, or with `recurse` all keys that start with it; return the entry's index.

        Raises:
            Refused: the comparison with `cas` failed; nothing was deleted.

        """
        check_deletion(key, cas, recurse=recurse)
        return await self.do(Keys.delete, key, cas, recurse=recurse)

    async def items(
        self, prefix: str = "", *, consistency: Consistency = Consistency.DEFAULT
    ) -> tuple[KeyValue, ...]:
        """Return the keys that start with `prefix`, with their values, sorted by key."""
        return (await self.query(ReadOptions(consistency), Keys.items, prefix)).value

    async def transact(self, steps: Iterable[Step]) -> Outcome:
        """Carry out all of these steps, in order, or none of them.

        The result has a part for each step, with the values that it read or wrote. A transaction
        that only reads needs no log entry.

        Raises:
            Aborted: a step failed or was denied, and nothing changed. It is a `Refused`, whose
                `outcome.parts` has the result of each step.

        """
        check_steps(steps := tuple(steps))
        try:
            if all(step.reads_only for step in steps):
                outcome = await self.read(Transactions.read, steps)
            else:
                outcome = await self._apply(steps)
        except TokenNotFound:
            raise
        except PermissionDenied:
            if (outcome := await self.read(Transactions.denials, steps)).ok:
                raise
        if not outcome.ok:
            raise Aborted(outcome)
        return outcome

    async def _apply(self, steps: tuple[Step, ...]) -> Outcome:
        if any(isinstance(step, RegisterService) for step in steps):
            try:
                outcome = await self.do(Transactions.apply, steps, compact=True)
            except (ProtocolError, TypeError, ValueError) as error:
                # While a server runs 0.6, the argument is rejected before anything is logged.
                if "`compact` = " not in str(error):
                    raise
            else:
                return expanded(outcome, steps) if outcome.ok else outcome
        return await self.do(Transactions.apply, steps)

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
        await self.do(Sessions.create, session)
        return session.id

    async def renew_session(self, session: str) -> bool:
        """Renew a session for another TTL; return false if it has ended, and with it its locks."""
        return await self.do(Sessions.renew, session) is not None

    async def destroy_session(self, session: str) -> int:
        """End a session and release its keys; an unknown session is not an error."""
        return await self.do(Sessions.destroy, session)

    async def sessions(
        self, node: str = "", *, consistency: Consistency = Consistency.DEFAULT
    ) -> tuple[SessionRecord, ...]:
        """Return all sessions, or those of a node, sorted by ID."""
        return (await self.query(ReadOptions(consistency), Sessions.all, node)).value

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
        check_write(key, value, flags)
        return (await self.do(Keys.acquire, key, value, session, flags)).token

    async def release(self, key: str, session: str, value: bytes = b"", *, flags: int = 0) -> int:
        """Write a key that the session holds, and release it; return the entry's index.

        Raises:
            Refused: the session does not hold the key.

        """
        check_write(key, value, flags)
        return await self.do(Keys.release, key, value, session, flags)

    @asynccontextmanager
    async def session(
        self,
        name: str = "",
        *,
        ttl: float = SESSION_SECONDS,
        lock_delay: float = SESSION_SECONDS,
        behaviour: Behaviour = Behaviour.RELEASE,
        service_checks: Sequence[str] = (),
    ) -> AsyncIterator[LiveSession]:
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
        node = (await self.call(AgentStatus.info)).name
        wanted = SessionRecord(
            str(uuid4()), node, name, behaviour, ttl, lock_delay, service_checks=service_checks
        )
        async with LiveSession(self, wanted).block() as live:
            yield live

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
        found = await self.get(name, consistency=consistency)
        return found.value if found is not None and found.session else None

    # Subscriptions.

    def subscribe(self, name: str) -> Subscribing[Subscription]:
        """Follow a service: first all its instances, then each change.

        async with catalog.subscribe("web") as web:
            async for news in web:  # a View, then Changes
                print(web.view.select(healthy=True))

        After a lost connection the subscription continues with another server. Until then
        `web.view` still answers, and `web.age` says how old it is. Of several quick changes of one
        instance only their total effect may be reported. No block is needed for the changes alone:
        `async for news in catalog.subscribe("web")`.
        """

        async def lookup(*args: Any, **kwargs: Any) -> Reply[View]:
            return await self.call(Lookups.lookup, *args, **kwargs)

        async def follow(name: str, index: int, checksum: int) -> Reply[View]:
            return await self.call(Subscribers.follow, name, index, checksum)

        # An agent that passes a call on to another data centre would hide the loss of its contact.
        at_agent = None if self._datacenter else follow
        heard_at = self._access.heard_at if isinstance(self._access, RemoteAgent) else None
        subscription = Subscription(name, lookup, self.random, at_agent, heard_at)
        return Subscribing(subscription, self.nursery)

    def subscribe_keys(self, prefix: str = "") -> Subscribing[KeySubscription]:
        """Follow the keys under a prefix: first all of them, then each change.

        async with catalog.subscribe_keys("config/") as config:
            async for news in config:  # a tuple of KeyValues, then KeyChanges
                print(config.view)

        After a lost connection it continues without a gap. Of several changes of a key since the
        last answer only the last one is reported.
        """
        return Subscribing(KeySubscription(prefix, self), self.nursery)


class Client(Catalog):
    """A connection to an agent in another process; made by `connect`."""


@asynccontextmanager
async def connect(
    address: str | Iterable[str] | None = None,
    registry_type: type[BaseRegistry] = Registry,
    *,
    cluster: str | None = None,
    hold: float = HOLD_SECONDS,
    secret: str | None = None,
    secret_file: str | Path | None = None,
    trust: Trust | None = None,
    token: str = "",
    wait: bool = False,
) -> AsyncIterator[Client]:
    """Talk to the agent at `address` for as long as the block lasts, without joining its cluster.

    Args:
        address: `host:port` of any agent, or several as a list or with commas. Clients spread
            over them. Services and sessions belong to the node of the first one that answers, and
            fail with it. `registered` moves to the next one after 7 s at most. But a service
            without an `address` is listed at its agent's, so once you register one, the client
            uses only the first host for these calls: name the agent on your own machine first.
            Default: `QUORUM_SERVERS`, which `python -m catalog serve` sets for its application.
        registry_type: the class that the servers replicate, or one with the parts that you call.
        cluster: refuse an agent whose cluster has another name; `None`: any name. In any case
            the client stays with the cluster that it reaches first.
        hold: for how many seconds a call is tried while no agent can be reached.
        secret, secret_file: the cluster's secret, or a file with it; by default `QUORUM_SECRET` or
            `QUORUM_SECRET_FILE`.
        trust: the certificates for TLS, if the agents use such files instead.
        token: the secret of an access token, if the agents use them; see
            docs/registries/access-control.md.
        wait: try the first connection for `hold` seconds, too: the agent may still be starting.
            Without this, the first connection fails at once.

    Raises:
        ConfigError: `address` is not `host:port`.
        NoServers: no agent of `cluster` answers at this address.

    """
    require_trio("catalog")
    address = os.environ.get("QUORUM_SERVERS", "") if address is None else address
    addresses = [parse_address(one) for one in address_list(address)]
    if not addresses:
        raise ConfigError(
            "there is no address to connect to: give host:port of an agent, or start this program "
            "with `python -m catalog serve MODULE:CLASS --data-dir data -- COMMAND`"
        )
    secret = read_secret(secret, secret_file, has_certificates=trust is not None, error=ConfigError)
    handshake = Handshake(cluster or "", "", trust=trust if secret is None else SecretTrust(secret))
    async with shielded_tasks() as nursery:  # so that a cancelled block can still clean up
        connections = Connections(nursery, handshake)
        agent = RemoteAgent(connections, addresses, nursery, registry_type, hold=hold, token=token)
        await agent.start(wait=wait)
        yield Client(agent)
