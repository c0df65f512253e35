"""Starts a `Server`: loads its storage, replays its log, and runs its background tasks."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from functools import partial
from logging import INFO, WARNING
from math import inf
from random import Random

import trio

from quorum._config import Config
from quorum._core.messages import (
    NodeId,
    check_name,
)
from quorum._core.raft import Raft, ReplicaInfo, Statistics
from quorum._log import log_event
from quorum._machine.command_code import command_code_of
from quorum._machine.state_machine import (
    StateMachine,
    check_usable,
    check_version,
    resume_version,
)
from quorum._server.applying.machine_host import MachineHost
from quorum._server.applying.recorder import load_record
from quorum._server.lifecycle import superseded
from quorum._server.lifecycle.addresses import maintain_own_address
from quorum._server.lifecycle.clean_stop import hand_over, save_state
from quorum._server.lifecycle.divergence import handle_divergence
from quorum._server.lifecycle.recovery import finish_recovery
from quorum._server.lifecycle.replay_check import (
    applied_index_of,
    replay,
    stop_without_leader,
    without_tail,
)
from quorum._server.loop import Loop
from quorum._server.server import Server, certificate_expiry, loop_of
from quorum.errors import SEARCHING, ConfigError, QuorumError
from quorum.net._link import Link
from quorum.net._tcp import TcpLinks
from quorum.pending._futures import stopped
from quorum.storage import Storage, check_complete
from quorumkit._system import require_trio, short_switch_interval

NO_LEADER_SECONDS_MIN = 5.0
"""Time without a leader after which the log has a warning; at least ten election timeouts."""


def _check_names(name: NodeId, storage: Storage, links: Link) -> None:
    """Raise `ConfigError` if the storage or the link names another server or cluster."""
    try:
        check_name(name)
    except ValueError as error:
        raise ConfigError(str(error)) from None
    for noun, names in (
        ("servers", [name, getattr(storage, "name", name), getattr(links, "name", name)]),
        ("clusters", [part.cluster for part in (storage, links) if hasattr(part, "cluster")]),
    ):
        if len(set(names)) > 1:
            raise ConfigError(
                f"server, storage and links were given the names of different {noun}, "
                f"{' and '.join(map(repr, dict.fromkeys(names)))}: give all of them the same"
            )


async def _warn_without_leader(server: Server, seconds: float) -> None:
    """Log a warning, with the likely reason, whenever there has been no leader for `seconds`."""
    with suppress(QuorumError):  # until the server stops
        announcement = await server.wait_role_change()
        while True:
            with trio.move_on_after(seconds) as timeout_scope:
                while announcement.leader is None:
                    announcement = await server.wait_role_change(announcement)
            # An empty server announces its leader only after the snapshot has arrived.
            if timeout_scope.cancelled_caught and server.statistics().leader is None:
                _log_missing_leader(server.statistics(), seconds)
                while announcement.leader is None:
                    announcement = await server.wait_role_change(announcement)
            while announcement.leader is not None:
                announcement = await server.wait_role_change(announcement)


def _log_missing_leader(statistics: Statistics, seconds: float) -> None:
    if not statistics.members.everyone:
        log_event(
            WARNING,
            "waiting",
            "%(server)s has no members, and no leader has contacted it. If its cluster exists, "
            "give it a `join` that it can reach, or call `add_member` in that cluster. Only if the "
            "cluster has never run, stop one server, run `quorum init` on its directory, and start "
            "it again; at any other time, that bootstraps a second cluster. If there is a warning "
            "that it cannot join, follow that first",
            server=statistics.name,
        )
    elif not statistics.removed:  # a removed server has already logged why it has no leader
        reason = SEARCHING if statistics.searching else "without an answer: %(silent)s"
        log_event(
            WARNING,
            "no_leader",
            "%(server)s has had no leader for %(seconds)d s, so it accepts no writes. Voters: "
            f"%(voters)s; {reason}",
            server=statistics.name,
            seconds=seconds,
            voters=", ".join(statistics.members.voters),
            silent=", ".join(statistics.silent) or "none",
        )


def _log_unstable_identity(statistics: Statistics) -> None:
    log_event(
        INFO if statistics.members.everyone == (statistics.name,) else WARNING,
        "code_not_identified",
        "%(server)s cannot read the files of its code, so that code counts as different on each "
        "server and after each restart. Migrations and repairs wait, and a damaged leader can win "
        'a tie: set `__release__ = "1.0"` in the class, and change it with each release',
        server=statistics.name,
    )


def _log_expiry(server: NodeId, level: int, warning: str) -> None:
    log_event(level, "certificate_expires", "%(warning)s", server=server, warning=warning)


async def _load_and_build_loop(  # noqa: PLR0917 - the arguments of `open_server`
    name: NodeId,
    host: MachineHost,
    storage: Storage,
    links: Link,
    config: Config,
    random: Random,
    check: int,
) -> Loop:
    """Load the storage, and return the loop with the state from before the restart."""
    machine = host.machine
    loaded = await storage.load()
    await host.open(storage)
    recovered = await finish_recovery(name, host, storage, loaded)
    if recovered is not loaded and isinstance(links, TcpLinks):
        superseded.note_former_members(links, loaded.mark.members)
    on_disk_mark = host.applied_mark(recovered)
    config = host.adapt(config)
    check_version(machine, recovered.mark.version, recovered.mark.index)
    code = command_code_of(machine) if host.observer is None else None
    has_digest = machine.has_digest and host.observer is None
    record = await load_record(storage, loaded.server_id) if has_digest else None
    applied = on_disk_mark.index if on_disk_mark else 0
    if code is not None:
        recovered = without_tail(recovered, record)
        applied = applied_index_of(record, recovered)
    core = Raft(
        name,
        recovered,
        config,
        now=trio.current_time(),
        random=random,
        machine_version=machine.version,
        searching=True,
        applied=applied,
        replica=ReplicaInfo(
            release=machine.release,
            schemas=code.schemas if code else b"",
            has_digest=has_digest,
            code=code.identity if code else 0,
            divergence=record.divergence if record else None,
            # The entries after the snapshot run again, perhaps with another effect.
            agreed=min(record.agreed, recovered.mark.index) if record else 0,
        ),
    )
    superseded.refuse_if_superseded(storage, core.statistics())
    if code is not None and not code.is_stable:
        _log_unstable_identity(core.statistics())
    loop = Loop(core, host, storage=storage, links=links, config=config, check=check, code=code)
    if on_disk_mark is not None:
        await loop.applier.resume(on_disk_mark)
    if code is not None:
        await replay(loop, recovered, record)
    return loop


def _start_background_tasks(server: Server, nursery: trio.Nursery) -> None:
    """Start a server's background tasks."""
    loop = loop_of(server)
    seconds = max(NO_LEADER_SECONDS_MIN, 10 * loop.config.election_timeout)
    nursery.start_soon(_warn_without_leader, server, seconds)
    if expiry := certificate_expiry(server):
        nursery.start_soon(expiry.run, partial(_log_expiry, server.name))
    if isinstance(loop.links, TcpLinks):
        maintain_address = partial(maintain_own_address, loop, loop.links.announcer, nursery)
        nursery.start_soon(loop.supervise, maintain_address)
        watch = partial(superseded.stop_when_superseded, loop, loop.links)
        nursery.start_soon(loop.supervise, watch)
    nursery.start_soon(loop.supervise, partial(handle_divergence, loop))
    nursery.start_soon(loop.supervise, partial(stop_without_leader, loop))
    folder = loop.storage.state_directory and loop.storage.state_directory.parent
    resume = partial(loop.full_disk.run, folder, server.transfer_leadership)
    nursery.start_soon(loop.supervise, resume)


@asynccontextmanager
async def open_server(
    name: NodeId,
    machine: StateMachine,
    *,
    storage: Storage,
    links: Link,
    config: Config = Config(),  # noqa: B008 - a frozen value
    random: Random | None = None,
    check: int = 0,
    timeout: float = inf,
) -> AsyncIterator[Server]:
    """Run a Raft server for the duration of the `async with` block.

    `machine` must be in its initial state. The server brings it up to date from the snapshot and
    log or, if it is `OnDisk`, from its own files and the rest of the log. If the storage, state
    machine or link fails, the block is cancelled and raises the error.

    However the block exits, a leader first transfers leadership, for at most two election timeouts.
    Then the storage is closed.

    `random` must differ between servers and between restarts, as the default does. After `timeout`
    seconds, reads raise `Unavailable`, and commands and changes raise `Indeterminate`.

    If the state machine implements `state_digest`, the servers periodically compare their states.
    In tests, `check=1` takes a digest after every entry, which pinpoints where they diverge;
    `check=n` takes one every n entries. These digests block the event loop.
    """
    require_trio("quorum")
    loop: Loop | None = None
    host: MachineHost | None = None
    problem: Exception | None = None
    try:
        _check_names(name, storage, links)
        check_complete(storage)
        check_usable(machine)
        host = MachineHost(machine)
        host.watchdog.start(name)
        await host.call(lambda: resume_version(machine, 1, 0))
        loop = await _load_and_build_loop(
            name, host, storage, links, config, random or Random(), check
        )
        loop.pending.timeout = timeout
        stored_mark = loop.core.snapshot_mark
        async with trio.open_nursery() as nursery:
            try:
                with short_switch_interval(), trio.CancelScope() as block:
                    await loop.start(nursery, stop=block.cancel)
                    server = Server(loop)
                    _start_background_tasks(server, nursery)
                    loop.shield(is_on=not loop.is_closed)
                    try:
                        yield server
                    finally:
                        await hand_over(loop, server.transfer_leadership)
            except Exception as error:  # noqa: BLE001 - raised below, without the nursery's group
                problem = error
            finally:
                loop.close(stopped)
                nursery.cancel_scope.cancel()
    finally:
        with trio.CancelScope(shield=True):
            try:
                if loop is not None:
                    await save_state(loop, stored_mark)
                if host is not None:
                    await host.close()
            finally:
                if host is not None:
                    host.watchdog.stopped.set()
                await storage.close()
        if loop is not None and loop.failure is not None:
            raise loop.failure from problem  # even if the caller was cancelled meanwhile
    if problem is not None:
        raise problem
