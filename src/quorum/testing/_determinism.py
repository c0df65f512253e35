"""`check_machine`: tests whether a state machine is deterministic, in two processes."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from concurrent.futures import ProcessPoolExecutor
from hashlib import blake2b
from multiprocessing import get_context
from typing import Final
from unittest.mock import patch

from quorum._core.messages import Entries
from quorum._machine.result_codec import encode
from quorum._machine.state_machine import (
    Failed,
    OnDisk,
    StateMachine,
    restore_bytes,
    snapshot_bytes,
)
from quorum.errors import MachineFailed

CAUSES: Final = (
    "the machine is not deterministic. Look for a clock (use the entry's stamp, or a `Moment`), "
    "for `random`, for the order of a set (use `sorted`), and for state that no snapshot has (an "
    "attribute that is no field)"
)
"""The advice in the error message when replicas diverge."""


def opened(machine: StateMachine) -> StateMachine:
    """Return a state machine. If it is `OnDisk`, open it first, without a directory."""
    if isinstance(machine, OnDisk):
        machine.open(None)
    return machine


def state_bytes(machine: StateMachine) -> bytes:
    """Return bytes that are equal for equal states, unlike an on-disk state machine's files."""
    if isinstance(machine, OnDisk) and machine.has_digest:
        data = machine.state_digest()
        return data if isinstance(data, bytes) else b"".join(data)
    return snapshot_bytes(machine)


def check_machine(make: Callable[[], StateMachine], commands: Sequence[bytes]) -> None:
    """Raise `MachineFailed` if two processes apply the same commands with different results.

    The two processes iterate over sets of strings in different orders, and one of them restores a
    snapshot before each command. The error names the first command after which they diverge. The
    check takes about a second.

    Args:
        make: creates an empty state machine. It must be importable from another process: a
            module-level class or function, or a `functools.partial` of one.
        commands: the commands to apply, in order. Unless one succeeds, `ValueError` is raised.

    """
    spawn = get_context("spawn")
    with ProcessPoolExecutor(1, spawn) as first, ProcessPoolExecutor(1, spawn) as second:
        running = []
        for seed, pool in enumerate((first, second), 1):
            with patch.dict(os.environ, PYTHONHASHSEED=str(seed)):  # the new process inherits it
                running.append(pool.submit(_digests, make, commands, snapshots=seed == 2))
        results = [future.result() for future in running]
    for command, *digests in zip(commands, *results, strict=True):
        if digests[0] != digests[1]:
            raise MachineFailed(f"after {command[:100]!r} two replicas differ: {CAUSES}")


def _digests(
    make: Callable[[], StateMachine], commands: Sequence[bytes], *, snapshots: bool
) -> list[bytes]:
    """Return the digest of state and result after each command."""
    machine = opened(make())
    digests = []
    results = []
    for index, command in enumerate(commands, 1):
        if snapshots:
            data = snapshot_bytes(machine)
            machine = opened(make())
            restore_bytes(machine, data)
        (result,) = machine.apply(Entries(index, (1,), (1000 * index,), b"\x00", (command,)))
        digests.append(_digest(machine, result))
        results.append(result)
    require_success(results)
    return digests


def require_success(results: Sequence[object]) -> None:
    """Raise `ValueError` unless at least one of these commands succeeded."""
    reasons = [result.reason for result in results if isinstance(result, Failed)]
    if len(reasons) == len(results):
        last = f"; the last one failed with {reasons[-1]}" if reasons else ""
        raise ValueError(f"nothing was tested: pass at least one command that succeeds{last}")


def _digest(machine: StateMachine, result: object) -> bytes:
    """Return a short hash of the state and of those results that are plain values."""
    try:
        encoded_result = encode(result, bytes_max=1 << 30)
    except ValueError:
        encoded_result = b""
    return blake2b(state_bytes(machine) + encoded_result, digest_size=8).digest()
