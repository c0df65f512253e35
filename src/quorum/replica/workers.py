"""One server for all worker processes of a machine, as under `uvicorn --workers 4`.

A directory and a port belong to one process. So the workers compete for a lock file, and the winner
runs the server. All of them, including the winner, use the cluster as clients, so a program behaves
in the same way in each worker.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, ExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any, Final

import trio

from quorum.errors import ConfigError
from quorum.net.tls import choose_tls
from quorum.objects.replicated_object import identity_of_object
from quorum.remote.client import TIMEOUT, Client, connect
from quorum.replica.serve import serve
from quorum.settings import Settings, load_settings
from quorum.storage.disk import RealDisk
from quorumkit.addresses import WILDCARDS, format_address, parse_address
from quorumkit.nursery import background_tasks
from quorumkit.system import lock_file

LOCK_FILE: Final = "workers.lock"

STANDBY_SECONDS: Final = 0.25
"""Seconds between a worker's attempts to get the lock, which is free once its holder has ended."""


@asynccontextmanager
async def serve_and_connect(
    state: object,
    *,
    timeout: float = TIMEOUT,  # noqa: ASYNC109 - it limits each call, not this function
    exit_on_failure: bool = False,
    **settings: Any,
) -> AsyncIterator[Client]:
    """Use this in place of `serve` where several processes have the same settings.

    One of the processes runs the server. When it ends or crashes, another one takes the server
    over. Each process gets a client, as from `connect`: it has `do`, `read` and `watch`, but no
    `peek`, and its queries are methods of the class, not lambdas. Its calls also succeed through
    other machines, so let a rollout wait for its `is_ready`.

    Args:
        state: a new object whose class marks its commands.
        timeout: seconds after which a call without success fails.
        exit_on_failure: see `serve`.
        settings: the other arguments of `serve`. They may come from variables such as
            `QUORUM_NAME`, too.

    Raises:
        ConfigError: a setting is missing or invalid.
        QuorumError: see `serve`, which has the other errors.

    """
    found = load_settings(default_cluster=type(state).__name__.lower(), **settings)
    if parse_address(found.listen)[1] == 0:
        raise ConfigError(
            "the workers cannot find a server that has no fixed port: give one, for example with "
            "`listen='127.0.0.1:7000'`"
        )
    identity_of_object(state)  # read the files now: this worker may serve after they were replaced
    tls = choose_tls(found.tls, found.secret, found.secret_file)
    open_server = partial(serve, state, exit_on_failure=exit_on_failure, **settings)
    state_type = getattr(state, "__orig_class__", type(state))
    await trio.to_thread.run_sync(RealDisk().make_directory, found.directory)
    async with background_tasks() as nursery:
        await nursery.start(_serve_when_free, found.directory, open_server)
        async with connect(_servers(found), state_type, tls=tls, timeout=timeout) as client:
            client._shared.own_server = _own_server(found)  # noqa: SLF001 - of this package
            yield client


def _own_server(settings: Settings) -> str:
    host, port = parse_address(settings.listen)
    if host in WILDCARDS:
        host = "::1" if ":" in host else "127.0.0.1"
    return f"{settings.name}={format_address((host, port))}"


def _servers(settings: Settings) -> list[str]:
    addresses = list(settings.members.items())
    if settings.name not in settings.members or parse_address(settings.listen)[0] not in WILDCARDS:
        addresses.append((settings.name, settings.listen))  # its entry in `members` may be outdated
    return [f"{name}={address}" for name, address in addresses] + list(settings.join)


async def _serve_when_free(
    directory: Path,
    open_server: Callable[[], AbstractAsyncContextManager[object]],
    *,
    task_status: trio.TaskStatus[None],
) -> None:
    """Run the server as soon as no other worker does, until cancelled.

    If this worker gets the lock at once, it reports its start only when the server runs. So a
    mistake in the settings is raised before the `async with` block begins.
    """
    lock = _try_lock(directory)
    if lock is None:
        task_status.started()
        task_status = trio.TASK_STATUS_IGNORED
    while lock is None:
        await trio.sleep(STANDBY_SECONDS)
        lock = _try_lock(directory)
    with lock:
        async with open_server():
            task_status.started()
            await trio.sleep_forever()


def _try_lock(directory: Path) -> ExitStack | None:
    try:
        return lock_file(directory / LOCK_FILE)
    except BlockingIOError:
        return None
