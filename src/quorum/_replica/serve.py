"""The usual way to start a server: a replicated object with a directory and a port."""

from __future__ import annotations

import os
import sys
from collections.abc import AsyncIterator, Iterable, Mapping
from contextlib import asynccontextmanager, suppress
from logging import ERROR, shutdown
from pathlib import Path
from typing import NoReturn, TypeVar

from quorum._config import Config
from quorum._core.messages import NodeId
from quorum._log import log_event
from quorum._replica.replica import Replica, open_replica
from quorum._trio.server import handing_over
from quorum.net._tls import Tls
from quorum.settings import Settings, load_settings
from quorumkit._tasks.nursery import background_tasks

S = TypeVar("S")


@asynccontextmanager
async def serve(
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
    timeout: float | None = None,  # noqa: ASYNC109 - it limits each call, not this function
    exit_on_failure: bool = False,
) -> AsyncIterator[Replica[S]]:
    """Run one server of a replicated object for as long as the `async with` block.

    For development, `serve(Counter(), directory="data")` is enough: that server is a cluster by
    itself, is called `n1`, and can grow later. Outside loopback, a cluster is founded only through
    `members`, or after `quorum.init`. Only one process can run a server; the others `connect`.

    A setting that is no argument comes from its variable (`QUORUM_NAME`, `QUORUM_DIRECTORY`,
    `QUORUM_MEMBERS`, `QUORUM_RAFT_HEARTBEAT`, `QUORUM_SECRET` and so on), or else from `file`.

    The block begins at once, and calls wait for a leader. The cluster is founded only when all
    `members` have answered and none of them knows an earlier one, so servers that have lost their
    directories wait for the others. From then on a majority is enough. At the end of the block,
    also if it is cancelled, a leader passes its leadership on, and the server saves its state.

    Args:
        state: a new object whose class marks its commands; see `open_replica`.
        name: this server's name; by default the stored one, or the member at `listen`.
        directory: this server's own directory, which is created if necessary.
        members: the first members, as `"ann=10.0.0.1:7000,bob=..."` or as a mapping. All servers
            get the same ones. A server that is not listed waits until it is added.
        listen: `host:port` for servers and for `quorum.connect`; by default as in `members`. If
            that gives a host name other than `localhost`: all addresses, at the same port.
        join: `host:port` of one or more servers. With an empty directory, this server adds itself
            to their cluster. All servers can have the same. The default name is the first `listen`.
        secret, secret_file: the output of `quorum secret`, or a file with it. Only its holders can
            connect, and each can do everything. Each start outside loopback needs it, or `tls`.
        insecure: run without either, although any program that reaches the port can change data.
        cluster: the cluster's name; by default that of the class, in lower case.
        raft: timeouts and limits.
        tls: certificate files instead of a secret, which give each server and client its own name.
        file: a TOML file with these settings; `members`, `raft` and `tls` are tables.
        timeout: seconds after which a call without success fails; see `open_replica`.
        exit_on_failure: end this process at once with the status 1 if the server fails, as with
            its disk. Set it in a `lifespan`, whose errors do not end a web server.

    Raises:
        ConfigError: a setting is missing or invalid, or `join` leads to another cluster.
        OSError: the port is in use.
        QuorumError: the directory cannot be used, or the server failed and cancelled the block.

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
    async with serve_with(state, settings, timeout, exit_on_failure=exit_on_failure) as replica:
        yield replica


@asynccontextmanager
async def serve_with(
    state: S,
    settings: Settings,
    timeout: float | None = None,  # noqa: ASYNC109 - it limits each call, not this function
    *,
    exit_on_failure: bool = False,
) -> AsyncIterator[Replica[S]]:
    """Do the same as `serve`, with settings that are already loaded."""
    settings.check_protection()
    await settings.check_cluster()
    parts, was_cancelled = settings.parts(await_founders=True), False
    try:
        async with open_replica(settings.name, state, timeout=timeout, **parts) as replica:
            try:
                async with handing_over(replica.server), background_tasks() as nursery:
                    nursery.start_soon(settings.join_cluster, replica.server, parts["links"])
                    yield replica
            except BaseException as error:
                was_cancelled = not isinstance(error, Exception)
                raise
    except Exception as error:
        # The server has failed and cancelled the block; the block did not raise.
        if was_cancelled and exit_on_failure:
            _exit_after_failure(settings.name, error)
        raise


def _exit_after_failure(name: NodeId, error: Exception) -> NoReturn:
    """Log a server's failure, and end this process. After SIGTERM, systemd would see a success."""
    text = "%(server)s has failed, and ends its process: %(error)s"
    log_event(ERROR, "exiting", text, server=name, error=str(error))
    with suppress(Exception):  # the output may be closed, or on the same full disk
        shutdown()
        sys.stdout.flush()
    os._exit(1)
