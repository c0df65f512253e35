"""Agent startup and shutdown: the port, the core and the background tasks."""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from random import Random
from types import MappingProxyType

import trio

from quorumkit._event_log import log_event
from quorumkit._net.addresses import WILDCARDS, is_ip_address, parse_address
from quorumkit._net.listeners import ANY_IPV6
from quorumkit._system import require_trio
from quorumkit._tasks.nursery import background_tasks
from quorumkit._tls.secret import read_secret
from rumor._config import Config
from rumor._core.messages import RUN_ID_BITS, Address, Name, Peer
from rumor._core.swim import Swim
from rumor._errors import AgentClosed, ConfigError, JoinFailed, ProtocolError
from rumor._keyring import Keyring
from rumor._seeds import Seed
from rumor._snapshot import Snapshot, SnapshotFile
from rumor._trio.advertised_name import AdvertisedName
from rumor._trio.agent import Agent
from rumor._trio.datagrams import DatagramTransport, sealer_of
from rumor._trio.ports import OpenPort, Port, open_sockets
from rumor._trio.snapshot_writer import SnapshotWriter, open_snapshot
from rumor._trio.statistics import Traffic
from rumor.wire._codec import CLUSTER_TAG_BYTES, Wire, encode, encode_meta, tags_of
from rumor.wire._fields import check_address, check_name
from rumor.wire._sealing import OVERHEAD_BYTES

log = logging.getLogger("rumor")


@asynccontextmanager
async def open_agent(
    name: Name,
    *,
    bind: Address | str = ("127.0.0.1", 0),
    advertise: Address | str | None = None,
    meta: Mapping[str, str] = MappingProxyType({}),
    join: Sequence[Seed] = (),
    config: Config | None = None,
    cluster: str | None = None,
    cluster_is_unique: bool = True,
    secret: str | None = None,
    secret_file: Path | str | None = None,
    keyring: Keyring | None = None,
    listener: trio.abc.Listener[trio.abc.Stream] | None = None,
    open_port: OpenPort = open_sockets,
    random: Random | None = None,
    snapshot: Path | str | None = None,
    rejoin_after_leave: bool = False,
) -> AsyncIterator[Agent]:
    """Run a cluster member for the duration of an ``async with`` block.

    Args:
        name: unique in the cluster, 1 to 128 bytes.
        bind: ``"host:port"`` or a pair, for UDP and TCP; port 0 selects a free one. The host ``::``
            stands for all addresses of the machine, IPv6 and IPv4.
        advertise: the host and port at which others reach this member, if `bind` is a wildcard or
            behind NAT. If the host is a name, the member tracks changes to its address.
        meta: metadata that all members see, at most 512 bytes when encoded.
        join: the seeds; see `rumor.Seed`. The block is entered soon after the first one answers, or
            once all have failed. The agent keeps retrying them; :meth:`Agent.join` reports errors.
        config: timing and limits; defaults to the LAN preset.
        cluster: the name of the cluster, at most 64 bytes. Agents with different names ignore each
            other. Clusters without a name stay apart unless they have a seed in common.
        cluster_is_unique: false if `cluster` is a default that unrelated clusters may share. They
            are then kept apart like clusters without a name.
        secret: the output of ``quorum secret``, the same for all members. It encrypts and
            authenticates all gossip. It is not read from the environment.
        secret_file: a file containing the secret.
        keyring: keys to use instead of a secret. With neither, gossip is sent in clear.
        listener: accepts the TCP streams that begin with ``RUM1``, if the port is shared with other
            protocols. The agent closes it.
        open_port: the transport; defaults to sockets. Implement :class:`Port` to supply your own.
        random: the source of random choices; by default seeded by the system.
        snapshot: a file in which the agent saves the members to contact after a restart.
        rejoin_after_leave: contact the saved members even after :meth:`Agent.leave`.

    Raises :class:`~rumor.ConfigError` for invalid arguments, and ``OSError`` if the address is in
    use. If the block exits without :meth:`Agent.leave`, the other members report a failure.

    """
    require_trio("rumor")
    config = Config.lan() if config is None else config
    rng = random or Random()
    bind = _parse_address_argument("bind", bind)
    advertise = None if advertise is None else _parse_address_argument("advertise", advertise)
    _validate_arguments(name, bind, advertise, cluster)
    keyring = _build_keyring(keyring, secret, secret_file)
    label = cluster or ""
    wire = Wire(label, name)
    encoded = encode_meta(meta)
    sealer = sealer_of(name, keyring, label)
    file = open_snapshot(snapshot, label, name, rejoin_after_leave=rejoin_after_leave)
    before = Snapshot() if file is None else file.state
    async with closing_port(await open_port(bind, listener=listener)) as port:
        address = advertise or port.address
        run_id = rng.getrandbits(RUN_ID_BITS)
        advertised_name = None
        if advertise is not None and _is_host_name(advertise[0]):
            advertised_name = AdvertisedName(advertise, port.address[0])
            await advertised_name.look_up()
            address = advertised_name.choose()
        swim = Swim(
            Peer(name, address, before.incarnation, meta=encoded, run_id=run_id),
            config,
            now=trio.current_time(),
            random=rng,
            encode=encode,
            tags_of=tags_of,
            overhead=CLUSTER_TAG_BYTES + (0 if sealer is None else OVERHEAD_BYTES),
            clock=before.clock,
            event_counts=before.counts.values(),
            has_cluster_name=cluster is not None and cluster_is_unique,
            holds_streams=True,
        )
        datagrams = DatagramTransport(name, port, wire, sealer, Traffic())
        async with _run_agent(
            swim, datagrams, config, keyring=keyring, file=file, advertised_name=advertised_name
        ) as agent:
            if join:
                await _join(agent, join)
            if file is None or not file.existed:
                # A new member has not missed what was sent before its start.
                agent._reset_lost_events()  # noqa: SLF001  # not for users
            yield agent


@asynccontextmanager
async def closing_port(port: Port) -> AsyncIterator[Port]:
    """Close a port and its listener at the end of the block."""
    try:
        yield port
    finally:
        port.close()
        await trio.aclose_forcefully(port.listener)


@asynccontextmanager
async def _run_agent(
    swim: Swim,
    datagrams: DatagramTransport,
    config: Config,
    *,
    keyring: Keyring | None,
    file: SnapshotFile | None,
    advertised_name: AdvertisedName | None,
) -> AsyncIterator[Agent]:
    """Run an agent, which contacts the members in its snapshot."""
    known = {} if file is None else dict(file.state.members)
    snapshot = None if file is None else SnapshotWriter(file, swim, config.tombstone_time)
    try:
        async with background_tasks() as nursery:
            agent = Agent(
                swim,
                datagrams,
                config,
                nursery,
                keyring=keyring,
                snapshot=snapshot,
                advertised_name=advertised_name,
            )
            nursery.start_soon(agent.run)
            if known:
                nursery.start_soon(_rejoin, agent, known)
            try:
                yield agent
            finally:
                agent.close()
    finally:
        if snapshot is not None:
            snapshot.finish()


async def _join(agent: Agent, seeds: Sequence[Seed]) -> None:
    """Join through seeds, or log why that is not possible now."""
    try:
        await agent.join(seeds)
    except JoinFailed as error:
        text = "%(agent)s: %(error)s"
        log_event(log, logging.WARNING, "not_joined", text, agent=agent.name, error=str(error))


async def _rejoin(agent: Agent, known: Mapping[Name, Address]) -> None:
    with suppress(AgentClosed):
        await agent.rejoin(known)


def _build_keyring(
    keyring: Keyring | None, secret: str | None, file: Path | str | None
) -> Keyring | None:
    if not isinstance(keyring, Keyring | None):
        raise ConfigError("keyring must be a `Keyring`, such as `Keyring(key)`, or None")
    if sum(source is not None for source in (keyring, secret, file)) > 1:
        raise ConfigError("give only one of secret, secret_file and keyring")
    if secret is None and file is None:
        # `QUORUM_SECRET` may be set for Raft. Using it would split a cluster that has no keys.
        return keyring
    text = read_secret(secret, file, error=ConfigError)
    assert text is not None
    from quorumkit._tls.secret_keys import derive_keys  # noqa: PLC0415 - it needs an extra

    return Keyring(*derive_keys(text, "gossip"))


def _parse_address_argument(argument: str, address: Address | str) -> Address:
    if not isinstance(address, str) and not (isinstance(address, Sequence) and len(address) == 2):
        raise ConfigError(f"{argument}: {address!r} is not host:port or a pair of both")
    try:
        host, port = parse_address(address) if isinstance(address, str) else address
    except ValueError as error:
        raise ConfigError(f"{argument}: {error}") from error
    return host, port


def _is_host_name(host: object) -> bool:
    return isinstance(host, str) and bool(host) and not is_ip_address(host)


def _validate_arguments(
    name: Name, bind: Address, advertise: Address | None, cluster: str | None
) -> None:
    is_host_name = advertise is not None and _is_host_name(advertise[0])
    try:
        check_name(name)
        if advertise is not None:  # of a name, only the port can be checked now
            check_address(["127.0.0.1", advertise[1]] if is_host_name else list(advertise))
    except ProtocolError as error:
        raise ConfigError(f"name={name!r}, advertise={advertise}: {error}") from error
    if cluster == "":
        raise ConfigError("cluster is empty; give it a name, or None for a cluster without a name")
    if (host := (advertise or bind)[0]) in (*WILDCARDS, ""):
        raise ConfigError(
            f"the host {host!r} is a wildcard, at which no member can be reached; set `advertise` "
            "to an address of this machine",
        )
    if advertise is None or is_host_name:
        return
    if ":" in advertise[0] and ":" not in bind[0]:
        raise ConfigError(f"bind={bind} is IPv4 and advertise={advertise} is IPv6; bind to '::'")
    if ":" not in advertise[0] and ":" in bind[0] and bind[0] != ANY_IPV6:
        raise ConfigError(f"bind={bind} is IPv6 and advertise={advertise} is IPv4; bind to '::'")
