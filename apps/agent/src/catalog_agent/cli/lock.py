"""`catalog lock KEY PROGRAM`: a program that runs only while this command holds a lock.

The program runs in its own process session, so that it can be terminated along with its children.
(A mere process group would be suspended when it read from the terminal.) It is terminated if the
lock is lost or this command receives a signal, and only then is the lock released.
"""

from __future__ import annotations

import os
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from functools import partial
from math import inf
from typing import Final

import trio

import catalog
from catalog.limits import LOCK_DELAY_SECONDS_MAX
from catalog_agent.cli.connection import ANYWHERE, Anywhere
from catalog_agent.cli.parameters import Count, Delay, Seconds
from catalog_agent.exit_status import (
    LOST,
    NO_PROGRAM,
    NOT_STARTABLE,
    TAKEN,
    USAGE,
    Failure,
)
from quorumkit import RELOAD_SIGNALS, STOP_SIGNALS, end_process_group, first_error

END_SECONDS: Final = 5.0
"""The time between SIGTERM and SIGKILL."""
SIGNALS: Final = (
    *STOP_SIGNALS,
    *RELOAD_SIGNALS,
    *(
        number
        for number in signal.Signals
        if number.name in ("SIGQUIT", "SIGUSR1", "SIGUSR2", "SIGTSTP")
    ),
)
"""The signals that would end or suspend this command, and leave the program without its lock."""
FIRST_SECONDS: Final = 2.0
"""The shortest timeout: enough to create a session and make one attempt."""
SWITCHES: Final = ("--pass-stdin", "--json", "--help", "-h")
"""The flags of this command that take no value."""


async def lock(
    key: str,
    /,
    *program: str,
    slots: Count = 1,
    timeout: Delay | None = None,
    ttl: Seconds = 10.0,
    value: str = "",
    pass_stdin: bool = False,
    via: Anywhere = ANYWHERE,
) -> int:
    """Run a program while holding a lock.

    Put flags before KEY. The program runs without a shell, with CATALOG_LOCK_KEY,
    CATALOG_LOCK_SESSION and CATALOG_LOCK_TOKEN in its environment. The token is a fencing token: it
    increases with each holder, so the protected resource can reject an earlier holder.

    The lock is released when the program exits. If the lock is lost, or on SIGINT, SIGTERM,
    SIGQUIT, SIGHUP, SIGUSR1 or SIGUSR2, the program and its children receive SIGTERM, then SIGKILL
    five seconds later. Ctrl-Z is refused.

    The exit status is the program's own (128 + N after signal N), or 5 if waiting for the lock
    timed out, 6 if the lock was lost, 126 if the program could not start, or 127 if it was not
    found.

    For example: catalog lock --slots 3 crawlers ./crawl.sh

    Args:
        program: The program and its arguments.
        slots: The maximum number of concurrent holders.
        timeout: How long to wait for the lock; 0 tries once. Default: no limit.
        ttl: How long the lock survives without contact with the cluster.
        value: The key's value. Default: host and process.
        pass_stdin: Pass standard input to the program.

    """
    _check(program)
    content = (value or f"{socket.gethostname()} {os.getpid()}").encode()
    async with via.connect() as client:
        if slots == 1:
            place = client.lock(key, content, ttl=ttl, lock_delay=_lock_delay(ttl))
        else:
            place = client.semaphore(key, slots, content, ttl=ttl, lock_delay=_lock_delay(ttl))
        status = await _until_signal(
            partial(_run_with_lock, place, program, timeout, pass_stdin=pass_stdin)
        )
    if status is None:
        raise Failure(f"{key!r} was not free within {timeout:g} s", TAKEN)
    return status


def with_delimiter(words: Sequence[str]) -> Sequence[str]:
    """Put `--` after the KEY of a command line, so that the program's flags are left alone."""
    at = 1
    while at < len(words) and words[at].startswith("-") and words[at] != "--":
        at += 1 if words[at] in SWITCHES or "=" in words[at] else 2
    if at >= len(words) or "--" in words[at : at + 2]:
        return words
    return [*words[: at + 1], "--", *words[at + 1 :]]


def _lock_delay(ttl: float) -> float:
    """Return a lock delay after which the program of a partitioned holder has been killed."""
    if ttl + END_SECONDS <= LOCK_DELAY_SECONDS_MAX:
        return ttl + END_SECONDS
    return 3 * END_SECONDS  # below the TTL, so the failure of its node does not end the session


def _check(program: Sequence[str]) -> None:
    if not program:
        raise Failure("name the program to run; see catalog lock --help", USAGE)
    if program[0].startswith("-"):
        raise Failure(f"{program[0]} is not a program; write flags before KEY", USAGE)
    if shutil.which(program[0]) is None:
        raise Failure(f"there is no program {program[0]!r}", NO_PROGRAM)


async def _until_signal(work: Callable[[], Awaitable[int | None]]) -> int | None:
    """Return the status of the work, or 128 + N if signal N cancelled it."""
    status: list[int | None] = []

    async def handle_signals(everything: trio.CancelScope) -> None:
        async for number in signals:
            if signal.Signals(number).name == "SIGTSTP":
                sys.stderr.write("catalog: lock cannot be suspended, since it renews the lock\n")
                continue
            status.append(128 + number)
            everything.cancel()

    with trio.open_signal_receiver(*SIGNALS) as signals:
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(handle_signals, nursery.cancel_scope)
                status.append(await work())
                nursery.cancel_scope.cancel()
        except* catalog.SessionLost as errors:
            raise Failure(f"{first_error(errors)}; the program was ended", LOST) from None
    return status[0]


async def _run_with_lock(
    place: AbstractAsyncContextManager[catalog.Held],
    program: Sequence[str],
    wait_seconds: float | None,
    *,
    pass_stdin: bool,
) -> int | None:
    """Run the program while holding the lock; return `None` if the lock was not free in time."""
    seconds = inf if wait_seconds is None else max(wait_seconds, FIRST_SECONDS)
    with trio.move_on_after(seconds) as limit:
        async with place as held:
            limit.deadline = inf
            environment = {
                "CATALOG_LOCK_KEY": held.key,
                "CATALOG_LOCK_SESSION": held.token.session,
                "CATALOG_LOCK_TOKEN": str(held.token.lock_index),
            }
            return await _run(program, environment, pass_stdin=pass_stdin)
    return None


async def _run(line: Sequence[str], environment: Mapping[str, str], *, pass_stdin: bool) -> int:
    """Run a program to its end, or until cancelled; return its status."""
    try:
        process = await trio.lowlevel.open_process(
            line,
            stdin=None if pass_stdin else subprocess.DEVNULL,
            env={**os.environ, **environment},
            start_new_session=True,
        )
    except OSError as error:
        text = f"{line[0]} cannot be started: {error.strerror}"
        raise Failure(text, NOT_STARTABLE) from None
    try:
        status = await process.wait()
    finally:
        if process.returncode is None:
            await _terminate(process)
    return status if status >= 0 else 128 - status


async def _terminate(process: trio.Process) -> None:
    """Stop a program's process group with SIGTERM, then with SIGKILL."""
    with trio.CancelScope(shield=True):
        end_process_group(process.pid, force=False)
        with trio.move_on_after(END_SECONDS):
            await process.wait()
        end_process_group(process.pid, force=True)
        await process.wait()
