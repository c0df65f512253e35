"""Activates a release once all servers run it, and encodes calls in the active release.

A *release* is one version of the user's class, with the schemas of its commands. Each follower
reports its version and a digest of its schemas to the leader. When all reports equal the leader's
own, the leader switches the cluster to that version, and records the schemas in the log.

The digest also covers the newest library version that the server supports (see
`quorumkit._behaviours`). So an upgrade of quorumkit is a release like any other. The library
version rises first, so that migrations behave as they did in their tests. Each server then replaces
its log by a snapshot, so that the next release of quorumkit can drop the old behaviours.

A new cluster cannot wait for that, because its first command needs schemas. If its first servers
run different releases, only the oldest release is understood by all. So the voter
with that release becomes leader and records its schemas: see `transfer_to_oldest_release`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from logging import ERROR, WARNING
from typing import TYPE_CHECKING, Any, Final

import trio

from quorum._log import log_event
from quorum._objects.failures import with_class_name
from quorum.errors import (
    ChangeRefused,
    CommandFailed,
    NotLeader,
    NotUpgraded,
    QuorumError,
    Unavailable,
)
from quorumkit._behaviours import NEWEST_LIBRARY_VERSION, OLDEST_LIBRARY_VERSION
from quorumkit._tasks.polling import poll_until

if TYPE_CHECKING:
    from quorum._core.extensions.statistics import Statistics
    from quorum._objects.replicated_object import Replicated, Write
    from quorum._server.server import Server

RELEASE_CHECK_SECONDS: Final = 0.5
"""Seconds between the leader's checks of the reports. A first command may record schemas sooner."""

INITIAL_VOTERS_SECONDS: Final = 0.5
"""How long the first leader waits for the reports of all initial voters."""

WAIT_SECONDS: Final = 2.0
"""How long a call that needs a newer release waits, in case the leader is about to activate it."""

OWN_ELECTION_SECONDS: Final = 30.0
"""How long the only server of a cluster delays its start until it leads, and so can upgrade."""

FIRST_ACTIVATION_SECONDS: Final = 30.0
"""How long the first call of a new cluster waits for the leader to choose a library version."""

POLL_SECONDS: Final = 0.02
"""Seconds between two checks during these waits."""


def may_activate_release(server: Server, *, is_bootstrap: bool) -> bool:
    """Return whether this server leads, and all members have reported its own release.

    A new cluster does not wait for members that have never answered.
    """
    if not server.is_leader:
        return False
    statistics = server.statistics()
    return (is_bootstrap or _have_all_reported(statistics)) and not statistics.other_releases


async def transfer_to_oldest_release(server: Server) -> None:
    """Transfer the leadership to the voter with the oldest release, if that is another server.

    Raise `NotLeader` if this server does not lead afterwards.

    A voter that does not answer in time is left out, because a majority must be able to begin.
    """
    await poll_until(
        lambda: _have_all_reported(server.statistics()),
        seconds=INITIAL_VOTERS_SECONDS,
        interval=POLL_SECONDS,
    )
    if oldest := server.statistics().oldest_voter:
        with suppress(ChangeRefused):
            await server.transfer_leadership(oldest)
    if not server.is_leader:
        raise NotLeader(server.leader)


def _have_all_reported(statistics: Statistics) -> bool:
    return all(version for _, version in statistics.versions)


def _awaits_bootstrap(machine: Replicated[Any]) -> bool:
    """Return whether the leader must choose the schemas or the version before the first command."""
    return machine.is_new and (not _has_library_version(machine) or _schema_fits(machine))


def _has_library_version(machine: Replicated[Any]) -> bool:
    """Return whether the log has activated a library version at which commands may run."""
    return machine.number > 0 and machine.library_version >= OLDEST_LIBRARY_VERSION


def _has_newest_library_version(machine: Replicated[Any]) -> bool:
    return machine.number > 0 and machine.library_version == NEWEST_LIBRARY_VERSION


def _schema_fits(machine: Replicated[Any]) -> bool:
    return len(machine.encode_library_version(with_schema=True)) <= machine.call_bytes_max


def encode_nowait(machine: Replicated[Any], call: Write) -> bytes | None:
    """Encode a call that may share its entry. Return None if it needs `encode_call` and its own.

    Until calls are numbered, each needs a log index for itself.
    """
    return _encode_if_known(machine, call) if machine.number else None


def _encode_if_known(machine: Replicated[Any], call: Write) -> bytes | None:
    """Encode a call without waiting. Return None if this server may not know the active release."""
    if machine.library_version < OLDEST_LIBRARY_VERSION:
        return None
    try:
        schema = machine.schema
        encoded = machine.encode_call(*call)
    except NotUpgraded:
        return None
    # The machine's thread may have activated another schema meanwhile.
    is_valid = schema is not None and schema is machine.schema
    return encoded if is_valid else None


async def encode_call(
    machine: Replicated[Any],
    read_barrier: Callable[[], Awaitable[object]],
    call: Write,
) -> bytes:
    """Return `Replicated.encode_call`, after a read barrier if the state machine may be outdated.

    A server that lags, or has just restarted, may not know the active release. The first command of
    a new cluster waits until the leader has recorded the cluster's first release.
    """
    if encoded := _encode_if_known(machine, call):
        return encoded
    await read_barrier()
    await _wait_for_library_version(machine)
    deadline = trio.current_time() + WAIT_SECONDS
    while trio.current_time() < deadline:
        if not _awaits_bootstrap(machine):
            if machine.is_active and not machine.other_releases:
                break  # there is no other release to wait for
            with suppress(NotUpgraded):
                return machine.encode_call(*call)
        await trio.sleep(POLL_SECONDS)
    return machine.encode_call(*call)


async def _wait_for_library_version(machine: Replicated[Any]) -> None:
    """Keep commands out of a log that is still at its initial version: no server would run them."""
    is_chosen = lambda: machine.library_version >= OLDEST_LIBRARY_VERSION
    if not await poll_until(is_chosen, seconds=FIRST_ACTIVATION_SECONDS, interval=POLL_SECONDS):
        raise Unavailable(
            "the new cluster has not chosen its library version, so the call was not made: "
            "`quorum status` shows which member it waits for"
        )


def _is_activated(machine: Replicated[Any]) -> bool:
    """Return whether the cluster uses the version, the schemas and the library of this release."""
    return machine.is_active and _has_newest_library_version(machine)


def _is_single_server_upgrade(server: Server, machine: Replicated[Any]) -> bool:
    """Return whether the stored state is of an older version, and this is the only server."""
    is_older = machine.active < machine.version or machine.library_version < NEWEST_LIBRARY_VERSION
    is_alone = tuple(server.statistics().members.everyone) == (server.name,)
    return is_older and is_alone and not machine.is_new


async def activate_release(
    server: Server,
    machine: Replicated[Any],
    task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
) -> None:
    """While leading, activate this release once all servers run it. Runs until cancelled.

    A failed migration is not retried, because each dry run pauses writes.

    In a single-server cluster, migrations run before this task reports that it has started. The
    application therefore never sees unmigrated state, or makes a write that the migration would
    overwrite.
    """
    server._library_version = lambda: machine.library_version  # noqa: SLF001 - of this package
    has_failed = False
    completed_switch = 0
    if _is_single_server_upgrade(server, machine):
        with suppress(QuorumError), trio.move_on_after(OWN_ELECTION_SECONDS):
            await server.wait_leader()
        has_failed = await _try_to_activate(server, machine, migrate=True)
    task_status.started()
    while True:
        if machine.library_switch_index > completed_switch:
            completed_switch = machine.library_switch_index
            await _complete_library_switch(server, machine)
        is_awaited = _awaits_bootstrap(machine) and not has_failed
        await trio.sleep(POLL_SECONDS if is_awaited else RELEASE_CHECK_SECONDS)
        if server.is_leader and not _is_activated(machine):
            has_failed |= await _try_to_activate(server, machine, migrate=not has_failed)


async def _complete_library_switch(server: Server, machine: Replicated[Any]) -> None:
    """Report the point of no return, and drop the entries that ran at the former version."""
    log_event(
        WARNING,
        "library_version_changed",
        "%(server)s uses library version %(version)d since entry %(index)d. Earlier releases of "
        "quorumkit can no longer read its data",
        server=server.name,
        version=machine.library_version,
        index=machine.library_switch_index,
    )
    with suppress(QuorumError):  # the server logs a failed snapshot, and tries again
        await server.wait_applied(machine.library_switch_index)
        await server.take_snapshot(keep_tail=False)


async def _try_to_activate(server: Server, machine: Replicated[Any], *, migrate: bool) -> bool:
    """Make one attempt, and return True if a migration has failed in it."""
    try:
        await _attempt_activation(server, machine, migrate=migrate)
    except CommandFailed as error:
        text = "the cluster keeps its version, because a migration has failed: %(error)s"
        log_event(ERROR, "migration_failed", text, error=with_class_name(error))
        return True
    except (QuorumError, ValueError):  # ValueError: the schema is too large for a command
        await trio.sleep(RELEASE_CHECK_SECONDS)
    return False


async def _attempt_activation(server: Server, machine: Replicated[Any], *, migrate: bool) -> None:
    is_bootstrapped = machine.schema is not None and _has_library_version(machine)
    if is_bootstrapped and not may_activate_release(server, is_bootstrap=False):
        return
    await server.read_barrier()
    if is_bootstrap := machine.is_new:
        await transfer_to_oldest_release(server)
    encode_oldest = partial(machine.encode_library_version, version=OLDEST_LIBRARY_VERSION)
    if may_activate_release(server, is_bootstrap=is_bootstrap):
        await _activate(server, machine, migrate=migrate, is_bootstrap=is_bootstrap)
    elif machine.schema is None and _schema_fits(machine):
        # A cluster without any schema records ours even without agreement. Otherwise the first
        # command might come from a newer release, and record a schema that older servers lack.
        await server.propose(encode_oldest(with_schema=True))
    elif not _has_library_version(machine):
        await server.propose(encode_oldest(with_schema=False))


async def _activate(
    server: Server, machine: Replicated[Any], *, migrate: bool, is_bootstrap: bool
) -> None:
    """Switch to our library version, then run the migrations, and then record our schemas."""
    must_migrate = migrate and machine.active < machine.version
    if not _has_newest_library_version(machine) and (must_migrate or not _schema_fits(machine)):
        await server.propose(machine.encode_library_version(with_schema=False))
    if must_migrate:
        await server._upgrade(machine.version, is_bootstrap=is_bootstrap)  # noqa: SLF001 - of this package
    is_due = machine.active == machine.version and not _is_activated(machine)
    if is_due or machine.schema is None:
        await server.propose(machine.encode_library_version(with_schema=True))
