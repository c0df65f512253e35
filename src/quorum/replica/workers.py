"""One server for all worker processes of a machine, as under `uvicorn --workers 4`.

A directory and a port belong to one process, which `quorum.process` starts. All workers use the
cluster as clients, so a program behaves in the same way in each of them.
"""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Iterable, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

from quorum.config import Config
from quorum.core.messages import NodeId
from quorum.errors import ConfigError
from quorum.net.tls import Tls, choose_tls
from quorum.objects.replicated_object import Replicated
from quorum.objects.running import serving
from quorum.process.plan import NoProcess, Plan, make_plan
from quorum.process.worker import Worker
from quorum.remote.client import TIMEOUT, Client, S, connect
from quorum.replica.description import Description, describe, differences
from quorum.replica.serve import exit_after_failure, serve_with
from quorum.settings import Settings, load_settings
from quorumkit.addresses import WILDCARDS, format_address, parse_address
from quorumkit.nursery import shielded_tasks


@asynccontextmanager
async def serve_and_connect(
    state: S,
    *,
    name: NodeId | None = None,
    directory: str | Path | None = None,
    members: Mapping[NodeId, str] | str | None = None,
    listen: str | None = None,
    join: Iterable[str] | str | None = None,
    secret: str | None = None,
    secret_file: str | Path | None = None,
    insecure: bool | None = None,
    cluster: str | None = None,
    raft: Config | None = None,
    tls: Tls | None = None,
    file: str | Path | None = None,
    timeout: float = TIMEOUT,  # noqa: ASYNC109 - it limits each call, not this function
    exit_on_failure: bool = False,
) -> AsyncIterator[Client[S]]:
    """Use this in place of `serve` where several processes have the same settings.

    These workers share one server, which has a process of its own and ends after the last of them.
    That process imports the module of the class. Where it cannot, as for a class in `__main__`, one
    worker runs the server and logs a warning; see `docs/raft/web.md`.

    Each worker gets a client, as from `connect`: it has `do`, `read` and `watch`, but no `peek`,
    and its queries are methods of the class, not lambdas. Its calls also succeed through other
    machines, so let a rollout wait for its `is_ready`.

    Args:
        state: a new object whose class marks its commands.
        name, directory, members, listen, join, cluster, raft, file: as for `serve`. They may come
            from variables such as `QUORUM_NAME`, too. The port must not be 0.
        secret, secret_file, insecure, tls: as for `serve`. The client uses them as well.
        timeout: seconds after which a call without success fails.
        exit_on_failure: see `serve`. The oldest worker gets the server's error, and the signal.

    Raises:
        ConfigError: a setting is missing or invalid.
        QuorumError: see `serve`, which has the other errors.

    """
    settings = load_settings(
        file,
        default_cluster=type(state).__name__.lower(),
        name=name,
        directory=directory,
        members=members,
        listen=listen,
        join=join,
        secret=secret,
        secret_file=secret_file,
        insecure=insecure,
        cluster=cluster,
        raft=raft,
        tls=tls,
    )
    async with _open_worker(state, settings, timeout, exit_on_failure=exit_on_failure) as client:
        yield client


@asynccontextmanager
async def _open_worker(
    state: S, settings: Settings, seconds: float, *, exit_on_failure: bool
) -> AsyncIterator[Client[S]]:
    if parse_address(settings.listen)[1] == 0:
        raise ConfigError(
            "the workers cannot find a server that has no fixed port: give one, for example with "
            "`listen='127.0.0.1:7000'`"
        )
    tls = choose_tls(settings.tls, settings.secret, settings.secret_file)
    machine = Replicated(state)
    plan = _plan(machine, settings)

    async def keep_server(worker: Worker) -> None:
        try:
            await worker.run()
        except Exception as error:
            is_failure = worker.may_begin.is_set() and not isinstance(error, NoProcess)
            if exit_on_failure and is_failure:
                exit_after_failure(settings.name, error)
            raise

    async def keep_server_in_fork() -> None:
        # A fork that cannot start the server, such as one of another user, relies on its parent.
        with suppress(NoProcess, PermissionError):
            await keep_server(Worker(settings, plan))

    worker = Worker(settings, plan, fallback=partial(serve_with, state, settings))
    state_type = getattr(state, "__orig_class__", type(state))
    async with shielded_tasks() as nursery:
        nursery.start_soon(keep_server, worker)
        await worker.may_begin.wait()
        async with connect(_servers(settings), state_type, tls=tls, timeout=seconds) as client:
            shared = client._shared  # noqa: SLF001 - of this package
            shared.own_server, shared.keep_own_server = _own_server(settings), keep_server_in_fork
            with serving(machine.holds):
                yield client


def _plan(machine: Replicated[Any], settings: Settings) -> Plan | NoProcess:
    description = describe(machine)
    open_server = partial(_serve_if_equal, machine.state, settings, description)
    try:
        return make_plan(open_server, settings, (description, sorted(os.environ.items())))
    except NoProcess as reason:
        return reason


def _serve_if_equal(
    state: object, settings: Settings, expected: Description
) -> AbstractAsyncContextManager[object]:
    """Open the server in its new process, unless that would compute other results."""
    try:
        found = describe(Replicated(state))
    except Exception as error:
        raise NoProcess(f"a new process cannot use its class: {error}") from error
    if subject := next(differences(expected, found), None):
        raise NoProcess(
            f"{subject} differs in a new process, which only imports the module of the class. If "
            f"the class does not need it, move it to a module that the class does not import"
        )
    return serve_with(state, settings)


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
