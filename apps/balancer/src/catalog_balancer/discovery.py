"""Keeps load balancers up to date from the registry."""

from __future__ import annotations

import os
import re
import threading
import time
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Final, Self, TypeAlias
from weakref import WeakValueDictionary

import trio
from attrs import define, evolve, field, frozen

import catalog
from catalog.lowlevel import Registrar
from catalog.operator import AgentStatus, Wan
from catalog.parts import CheckState
from catalog_balancer.balancer import DRAINING, Balancer
from catalog_balancer.connection import AgentAccess, Background, keep_trying
from catalog_balancer.pool import BalancerConfig, Endpoint
from catalog_balancer.user_follow import UserFollow
from quorum import Tls
from quorumkit import background_tasks, parse_address

SERVICES_MAX: Final = 1024
"""The services that one `Balancers` follows. A further one replaces the least recently used."""
IDLE_SECONDS: Final = 600.0
"""A service without instances is not followed any more if it was not used for this time."""
MAP_SECONDS: Final = 30.0
"""The time between two reads of the data centres."""
OUTAGE_SECONDS: Final = 15.0
"""Instances that were last known to be current longer ago than this count as out of date."""
OUTAGE_POLL_SECONDS: Final = 2.0
"""The time between two looks at the age of the instances."""
CACHE_AFTER_SECONDS: Final = 0.5
"""The time for which a new subscription waits for the servers before it takes the agent's copy."""
SAVED_LIST_SECONDS: Final = 1.5
"""A subscription that has yielded nothing after this time has no saved list."""
CACHE_SECONDS: Final = 60.0
"""The time between two lookups that make the agent keep a copy of the service."""
FROM_SAVED_LIST: Final = "no server has answered, so this is the saved list"
DNS_NAME: Final = re.compile(
    r"(?:_(?P<srv_name>[^.]+)\._(?:tcp|udp|(?P<srv_tag>[^.]+))|(?:(?P<tag>.+)\.)?(?P<name>[^.]+))"
    r"\.service(?:\.default\.(?:ns|ap))*"
    r"(?:\.(?!(?:node|query|addr)\.)(?P<datacenter>[^.]+)(?:\.dc)?)?\.consul\.?"
)
"""The names under which the agent's DNS server finds services, in lower case."""

Follow: TypeAlias = Callable[[catalog.Catalog, Balancer], Awaitable[None]]
"""Calls `update` of a balancer whenever its instances change, until it is cancelled."""


@frozen
class _Target:
    """The meaning of a name; empty texts mean any tag, and the nearest data centre."""

    service: str
    tag: str = ""
    datacenter: str = ""


class Balancers:
    """The load balancers of all services that a program calls: `balancers["web"]`.

    The first use of a service subscribes to it. A daemon thread receives the changes, so requests
    never wait for the registry, and continue with the last known instances while it is down. The
    thread starts on first use, and again in the child of a `fork`.

    Args:
        agent: `host:port` of an agent; by default `$CATALOG_AGENT`, else `127.0.0.1:8300`.
        secret: the cluster's secret; by default `$QUORUM_SECRET` or the contents of
            `$QUORUM_SECRET_FILE`.
        tls: the certificates for TLS to the agent; by default the files in `$CATALOG_TLS_CA`,
            `$CATALOG_TLS_CERT` and `$CATALOG_TLS_KEY`.
        token: an access token; by default the contents of `$CATALOG_TOKEN_FILE`, else
            `$CATALOG_TOKEN`.
        cache_dir: a directory for the last list of each service, which a program that starts during
            an outage of the registry uses; by default `$CATALOG_CACHE_DIR`, or else none.
        config: the settings of all balancers.
        services: per-service settings, keyed by case-insensitive service name.
        follow: for a custom registry, a function `(client, balancer)` that calls `balancer.update`
            with each new list. It is restarted after errors. It runs in the asyncio loop that uses
            the balancers, or else under trio; an ordinary function gets a thread.
        registry_type: the class of that registry, whose methods `follow` calls.

    Raises:
        ConfigError: `agent` is not `host:port`, or one of these environment variables is invalid.

    """

    def __init__(
        self,
        agent: str | None = None,
        *,
        secret: str | None = None,
        tls: Tls | None = None,
        token: str | None = None,
        cache_dir: str | Path | None = None,
        config: BalancerConfig | None = None,
        services: Mapping[str, BalancerConfig] | None = None,
        follow: Callable[[Any, Balancer], object] | None = None,
        registry_type: type[catalog.BaseRegistry] = catalog.Registry,
    ) -> None:
        cache_dir = cache_dir or os.environ.get("CATALOG_CACHE_DIR") or None
        self._access = AgentAccess(agent, tls, token, secret, registry_type, cache_dir=cache_dir)
        self._config = config or BalancerConfig()
        self._configs = {name.lower(): settings for name, settings in (services or {}).items()}
        self._user_follow = None if follow is None else UserFollow(follow)
        self._follow: Follow = self._user_follow or follow_service
        self._by_process: dict[int, _Watcher] = {}
        """After a `fork` the thread is gone, and it may have held any lock."""

    def __getitem__(self, service: str) -> Balancer:
        """Return the balancer of a service. Look it up again after a `fork`."""
        # The standard registry ignores the case of names; a custom one may not.
        return self._balancer(
            _Target(service.lower() if self._follow is follow_service else service)
        )

    def for_host(self, host: str) -> Balancer | None:
        """Return the balancer for a URL's host, or `None` if the host is not a service.

        A host is a service if it has no dot (except `localhost`), or if it has the form that the
        agent's DNS server uses: `[TAG.]NAME.service[.DATACENTER].consul`.
        """
        host = host.lower()
        if "." not in host:
            return None if ":" in host or host in ("", "localhost") else self[host]
        if not host.endswith((".consul", ".consul.")) or not (found := DNS_NAME.fullmatch(host)):
            return None
        name = found["name"] or found["srv_name"]
        tag = found["tag"] or found["srv_tag"]
        return self._balancer(_Target(name, tag or "", found["datacenter"] or ""))

    def _balancer(self, target: _Target) -> Balancer:
        process = os.getpid()
        watcher = self._by_process.get(process) or self._by_process.setdefault(
            process, _Watcher(self._access, self._follow)
        )
        if self._user_follow is not None:
            self._user_follow.note_loop()
        balancer = watcher.balancers.get(target) or watcher.add(
            target, self._create_balancer(target)
        )
        balancer.note_use()
        return balancer

    def _create_balancer(self, target: _Target) -> Balancer:
        config = self._configs.get(target.service.lower(), self._config)
        if target.tag:
            config = evolve(config, tags=(*config.tags, target.tag))
        balancer = Balancer(target.service, config, datacenter=target.datacenter)
        for ancestor in list(self._by_process.values()):  # a child begins with its parent's list
            if (known := ancestor.balancers.get(target)) is not None and known.endpoints:
                balancer.update(known.endpoints)
                balancer.outage = "the registry has not answered since the fork"
        return balancer

    def close(self) -> None:
        """Stop the subscriptions and the background thread. They restart on next use."""
        if (watcher := self._by_process.pop(os.getpid(), None)) is not None:
            watcher.stop()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        self.close()


class _Watcher:
    """The balancers of one process, and the thread that updates them."""

    def __init__(self, access: AgentAccess, follow: Follow) -> None:
        self.balancers: Mapping[_Target, Balancer] = {}
        """The balancers in use. The map is replaced, never modified, so readers need no lock."""
        self._released_balancers: WeakValueDictionary[_Target, Balancer] = WeakValueDictionary()
        """Balancers that are no longer updated, kept while the program refers to them."""
        self._access = access
        self._follow = follow
        self._lock = threading.Lock()
        self._added = trio.lowlevel.ParkingLot()
        self._tasks: dict[_Target, trio.CancelScope] = {}
        """Cancels the task of each service; only the background thread uses this."""
        self._background: Background | None = None

    def add(self, target: _Target, balancer: Balancer) -> Balancer:
        """Follow the service of a balancer, unless another thread has added one; return that."""
        with self._lock:
            if target not in self.balancers:
                if len(self.balancers) >= SERVICES_MAX:
                    self._release(min(self.balancers, key=lambda key: self.balancers[key].used_at))
                balancer = self._released_balancers.pop(target, balancer)
                balancer.on_use = None
                self.balancers = {**self.balancers, target: balancer}
                if self._background is None:
                    connected = partial(self._access.keep_connected, self._run, self._report_outage)
                    self._background = Background("catalog balancers", connected)
                self._background.call_soon(self._added.unpark)
            return self.balancers[target]

    def stop(self) -> None:
        """End the thread."""
        with self._lock:
            background = self._background
        if background is not None:
            background.stop()

    def _release(self, target: _Target) -> None:
        """Stop following a service until its balancer is used again; the caller has the lock."""
        balancer = self._released_balancers[target] = self.balancers[target]
        self.balancers = {key: kept for key, kept in self.balancers.items() if key != target}
        balancer.update(())  # this closes its connections
        balancer.on_use = partial(self.add, target, balancer)
        if self._background is not None:
            self._background.call_soon(partial(self._cancel_task, target))

    def _cancel_task(self, target: _Target) -> None:
        if (scope := self._tasks.pop(target, None)) is not None:
            scope.cancel()
        self._added.unpark()  # it may have been added again meanwhile

    def _release_idle(self) -> None:
        """Release unused names without instances. Other lists are kept for an outage."""
        with self._lock:
            for target, balancer in self.balancers.items():
                if not balancer.endpoints and time.monotonic() > balancer.used_at + IDLE_SECONDS:
                    self._release(target)

    async def _run(self, client: catalog.Catalog) -> None:
        async def follow(balancer: Balancer, scope: trio.CancelScope) -> None:
            with scope:
                work = partial(self._follow, client, balancer)
                await keep_trying(work, partial(_report_outage, balancer))

        tasks = self._tasks = {}
        async with trio.open_nursery() as nursery:
            while True:
                self._release_idle()
                for target, balancer in self.balancers.items():
                    if target not in tasks:
                        tasks[target] = trio.CancelScope()
                        nursery.start_soon(follow, balancer, tasks[target])
                with trio.move_on_after(IDLE_SECONDS):
                    await self._added.park()

    def _report_outage(self, error: str) -> None:
        for balancer in self.balancers.values():
            _report_outage(balancer, error)


def _report_outage(balancer: Balancer, error: str) -> None:
    balancer.outage = f"the registry cannot be read: {error}"


async def follow_service(client: catalog.Catalog, balancer: Balancer) -> None:
    """Follow a service of the standard registry, in all data centres, until cancelled."""
    follower = _ServiceFollower(await _find_datacenter(client, balancer), balancer)
    follower.is_remote = follower.client is not client
    follower.inherited = [
        endpoint.row for endpoint in balancer.endpoints if endpoint.priority and endpoint.row
    ]
    async with trio.open_nursery() as nursery:
        nursery.start_soon(follower.subscribe, "")
        nursery.start_soon(follower.use_agent_copy)
        nursery.start_soon(follower.use_own_instances)
        await follower.answered.wait()  # or a faster, distant data centre would get requests
        while True:
            with suppress(catalog.QuorumError):  # the old map is good enough
                await follower.read_datacenters(nursery)
            follower.publish()
            await trio.sleep(MAP_SECONDS)


async def _find_datacenter(client: catalog.Catalog, balancer: Balancer) -> catalog.Catalog:
    """Return the client for a balancer's data centre. Use its saved list until that is known."""
    if not balancer.datacenter:
        return client
    async with background_tasks() as nursery:
        nursery.start_soon(_use_saved_list_of_datacenter, client, balancer)
        find = partial(_client_for, client, balancer.datacenter)
        return await keep_trying(find, partial(_report_outage, balancer))


async def _use_saved_list_of_datacenter(client: catalog.Catalog, balancer: Balancer) -> None:
    """Only the registry knows whether the data centre is the local one, so try both lists."""
    await trio.sleep(CACHE_AFTER_SECONDS)
    for priority, datacenter in enumerate(("", balancer.datacenter)):
        endpoints = [
            _endpoint(instance, priority)
            for instance in await _saved_instances(client, datacenter, balancer.service)
            if instance.node.datacenter.lower() == balancer.datacenter
        ]
        if endpoints and not balancer.endpoints:
            balancer.update(endpoints)
            _report_outage(balancer, FROM_SAVED_LIST)
        if balancer.endpoints:
            return


async def _saved_instances(
    client: catalog.Catalog, datacenter: str, service: str
) -> tuple[catalog.Instance, ...]:
    """Return a service's saved list; nothing if there is none, or if the registry answers."""
    # `_client_for` reports an invalid name, and the errors of the registry.
    with trio.move_on_after(SAVED_LIST_SECONDS), suppress(catalog.QuorumError, ValueError):
        async with client.at(datacenter).subscribe(service) as subscription:
            async for _ in subscription:
                return subscription.view.instances if subscription.from_disk else ()
    return ()


async def _client_for(client: catalog.Catalog, datacenter: str) -> catalog.Catalog:
    """Return the client for a data centre whose name is in lower case."""
    if datacenter == (await client.call(AgentStatus.info)).datacenter.lower():
        return client
    for known in await client.call(Wan.datacenters):
        if known.name.lower() == datacenter:
            return client.at(known.name)
    raise catalog.Unavailable(f"there is no data centre {datacenter!r}")


@define
class _ServiceFollower:
    client: catalog.Catalog
    balancer: Balancer
    is_remote: bool = False
    """True if `client` asks another data centre."""
    answered: trio.Event = field(factory=trio.Event)
    instances: dict[str, tuple[catalog.Instance, ...]] = field(factory=lambda: {"": ()})
    """By data centre, the nearest first; the empty name is that of `client`."""
    inherited: Iterable[catalog.Instance] = ()
    """The instances of other data centres from before a new token or a `fork`."""
    has_agent_copy: bool = False
    from_disk: bool = False
    """True if the saved list was used, and the agent's copy has not replaced it."""

    async def subscribe(self, datacenter: str) -> None:
        client = self.client.at(datacenter) if datacenter else self.client
        async with (
            client.subscribe(self.balancer.service) as subscription,
            background_tasks() as nursery,
        ):
            if not datacenter:
                nursery.start_soon(self.report_outages, subscription)
            async for _ in subscription:
                instances = subscription.view.instances
                if subscription.from_disk:
                    self.use_saved_list(datacenter, instances)
                    continue
                if instances is not self.instances[datacenter]:
                    self.instances[datacenter] = instances
                    self.publish()
                self.answered.set()

    def use_saved_list(self, datacenter: str, instances: tuple[catalog.Instance, ...]) -> None:
        """Use the list from `cache_dir`, unless the agent or this process knows a newer one."""
        if datacenter:
            self.instances[datacenter] = self.instances[datacenter] or instances
            self.publish()
        elif not self.has_agent_copy and not self.balancer.endpoints:
            self.instances[""] = instances
            self.from_disk = True
            self.publish()
            _report_outage(self.balancer, FROM_SAVED_LIST)

    async def use_agent_copy(self) -> None:
        """Make the agent keep a copy of the service, and use that until a server has answered.

        So a worker that starts during an outage of the servers gets what the others have.
        """
        with trio.move_on_after(CACHE_AFTER_SECONDS):
            await self.answered.wait()
        while True:
            with suppress(catalog.QuorumError):  # the subscription reports errors
                copy = await self.client.lookup(
                    self.balancer.service,
                    healthy=False,
                    consistency=catalog.Consistency.STALE,
                    max_age=CACHE_SECONDS,
                )
                self.has_agent_copy = True
                replaces = self.from_disk or (copy.instances and not self.knows_distant())
                if replaces and not self.answered.is_set():
                    self.instances[""] = copy.instances
                    self.from_disk = False
                    self.publish()
                    _report_outage(
                        self.balancer, "no server has answered, so this is the agent's copy"
                    )
            await trio.sleep(CACHE_SECONDS if self.answered.is_set() else OUTAGE_POLL_SECONDS)

    async def use_own_instances(self) -> None:
        """Use the instances that are registered with the agent while no others are known.

        In a saved list, they replace the instances of the agent's node.
        """
        while not self.is_remote:
            await trio.sleep(OUTAGE_POLL_SECONDS)
            if self.has_list() or self.knows_distant():
                return
            with suppress(catalog.QuorumError):  # the subscription reports errors
                own = await _local_instances(self.client, self.balancer.service)
                here = f"{(await self.client.call(AgentStatus.info)).name}/"
                endpoints = self.balancer.endpoints
                others = [endpoint for endpoint in endpoints if not endpoint.name.startswith(here)]
                if self.has_list() or (others and not self.from_disk):
                    return  # it knows more, perhaps from before a new token or a `fork`
                if own or endpoints:  # the last one may have left
                    self.balancer.update([*others, *(_endpoint(instance, 0) for instance in own)])
                    source = "from the saved list" if others else "the agent's own"
                    _report_outage(self.balancer, f"no server has answered, so these are {source}")

    def has_list(self) -> bool:
        """Return whether a server or the agent's copy has supplied the instances."""
        return self.answered.is_set() or (bool(self.instances[""]) and not self.from_disk)

    def knows_distant(self) -> bool:
        """Return whether the balancer has instances of data centres that `client` does not ask."""
        return any(endpoint.priority > self.is_remote for endpoint in self.balancer.endpoints)

    async def report_outages(self, subscription: catalog.Subscription) -> None:
        """Keep `Balancer.outage` true. A subscription waits for the registry without an error."""
        await self.answered.wait()
        while True:
            await trio.sleep(OUTAGE_POLL_SECONDS)
            if subscription.age > OUTAGE_SECONDS:
                _report_outage(
                    self.balancer, "the agent or a majority of the servers does not answer"
                )
            else:
                self.balancer.outage = ""

    async def read_datacenters(self, nursery: trio.Nursery) -> None:
        if self.balancer.datacenter or not self.balancer.config.other_datacenters:
            return
        here = (await self.client.call(AgentStatus.info)).datacenter
        datacenters = await self.client.call(Wan.datacenters)
        for name in (datacenter.name for datacenter in datacenters if datacenter.name != here):
            if name not in self.instances:  # its servers may be down, so begin with what is known
                known = (
                    instance for instance in self.inherited if instance.node.datacenter == name
                )
                self.instances[name] = tuple(known)
                nursery.start_soon(keep_trying, partial(self.subscribe, name), lambda _: None)
            self.instances[name] = self.instances.pop(name)

    def publish(self) -> None:
        self.balancer.update(
            _endpoint(instance, priority + self.is_remote)
            for priority, instances in enumerate(self.instances.values())
            for instance in instances
        )


async def _local_instances(client: catalog.Catalog, name: str) -> list[catalog.Instance]:
    """Return the instances of a service that are registered with the agent itself."""
    info = await client.call(AgentStatus.info)
    checks = await client.call(Registrar.checks)
    node = catalog.Node(info.name, parse_address(info.address)[0])

    def states(service_id: str | None) -> tuple[CheckState, ...]:
        return tuple(
            check.state for check in checks if (check.service and check.service.id) == service_id
        )

    return [
        catalog.Instance(node, service, None, states(service.id), 0, 0, states(None))
        for service in await client.call(Registrar.services)
        if service.name.lower() == name.lower()
    ]


def _endpoint(instance: catalog.Instance, priority: int) -> Endpoint:
    service = instance.service
    node = instance.node
    host = instance.address
    port = service.port
    if priority and (wan := service.tagged_addresses.get("wan")):
        host = wan.address
        port = wan.port or port
    elif priority and not service.address:
        host = node.tagged_addresses.get("wan", host)
    warns = instance.status is catalog.Status.WARNING
    return Endpoint(
        f"{node.name}/{service.id}",
        host,
        port,
        weight=service.weights.warning if warns else service.weights.passing,
        tags=service.tags,
        meta=service.meta,
        priority=priority,
        problem=next(iter(_problems(instance)), ""),
        row=instance,
    )


def _problems(instance: catalog.Instance) -> Iterable[str]:
    if instance.service.terminating:
        yield DRAINING
    for check in instance.all_checks:
        if check.status not in (catalog.Status.PASSING, catalog.Status.WARNING):
            output = " ".join((check.output or check.notes).split())[:120]
            yield f"its check {check.id} is {check.status.value}: {output}".removesuffix(": ")
    if not instance.service.port:
        yield "it is registered without a port"
