"""Detects state machines that are not deterministic: they use a clock, randomness, or set order.

`Checked` computes a digest of the state after a certain number of entries, and compares it with
that of another server, which it receives through the log. A server that differs stops, and names
the first command that may be the cause. Each digest takes as long as a snapshot. For tests there is
`quorum.testing.check_machine`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from hashlib import blake2b
from typing import Any, Final

import cbor2

from quorum.core.messages import Entries, Index
from quorum.errors import MachineFailed
from quorum.machine.replicated_object import Replicated
from quorum.machine.result_codec import encode
from quorum.machine.state_machine import (
    SnapshotData,
    StateMachine,
    check_methods,
    machine_version,
    migrate_machine,
    prepare_restore,
    restore_bytes,
    snapshot_bytes,
    tell_recovery,
    upgrade_machine,
)

MAGIC: Final = b"\xffqd\x01"
"""The prefix of a digest comparison in the log. It is neither valid UTF-8 nor CBOR."""

MARKS_MAX: Final = 10_000
"""Digests that a server remembers for comparisons that are still to come."""

CAUSES: Final = (
    "the machine is not deterministic. Look for a clock (use the entry's stamp, or a `Moment`), "
    "for `random`, for the order of a set (use `sorted`), for state that no snapshot has (an "
    "attribute that is no field), and for one object in two places (a snapshot makes two of it)"
)
"""The advice in the error message when replicas diverge."""


def digest(machine: StateMachine, result: object) -> bytes:
    """Return a short hash of the state and of those results that are plain values."""
    try:
        told = encode(result, bytes_max=1 << 30)
    except ValueError:
        told = b""
    state = machine.encode_state() if isinstance(machine, Replicated) else snapshot_bytes(machine)
    return blake2b(state + told, digest_size=8).digest()


class Checked:
    """A `StateMachine` wrapper that stops its server when its state diverges from another's.

    Every server needs the wrapper. Servers may use different values of `every`, and compare at the
    indices that they share. In production enable it on only two servers, so that a divergence stops
    one server and not the majority.
    """

    def __init__(self, machine: StateMachine, *, every: int = 1) -> None:
        """Take a digest after each entry whose index `every` divides; 0: never."""
        check_methods(machine)
        self.machine = machine
        """The wrapped state machine, for reading."""
        self._every = every
        self._marks: dict[Index, tuple[bytes, bytes]] = {}
        """Digests that were not compared yet, by index, each with the command before it."""
        self._told: Index = 0
        """Digests up to this index have been proposed."""
        self._agreed: Index = 0
        """The last index at which the digests matched."""

    def comparison(self) -> bytes | None:
        """Return a command that compares the new digests on all servers, or None without any."""
        news = [(index, found) for index, (found, _) in self._marks.items() if index > self._told]
        if not news:
            return None
        self._told, _ = news[-1]
        return MAGIC + cbor2.dumps(news)

    # The state machine.

    @property
    def version(self) -> int:
        """The version of the wrapped state machine; see `Versioned`."""
        return machine_version(self.machine)

    def upgrade(self, version: int) -> None:
        """See `Versioned`."""
        upgrade_machine(self.machine, version)

    def after_recovery(self, index: Index, stamp: int) -> None:
        """See `NoticesRecovery`."""
        tell_recovery(self.machine, index, stamp)

    def migrate(self, version: int) -> None:
        """See `Migrates`."""
        migrate_machine(self.machine, version)

    def snapshot(self) -> SnapshotData:
        """Return the wrapped machine's snapshot unchanged, so checks can be turned on and off."""
        return self.machine.snapshot()

    def restore(self, snapshot: bytes) -> None:
        """Restore the wrapped state machine."""
        restore_bytes(self.machine, snapshot)
        self._marks.clear()

    def restore_chunks(self, chunks: Iterator[bytes]) -> Callable[[], None]:
        """See `RestoresInChunks`. Digests of earlier entries stay valid."""
        return prepare_restore(self.machine, chunks)

    def apply(self, entries: Entries) -> Sequence[Any]:
        """Apply commands, compare what was asked for, and take digests where they are due."""
        results: list[Any] = []
        start = entries.first
        for index, payload in enumerate(entries.payloads, entries.first):
            compares = payload.startswith(MAGIC)
            due = self._every and index % self._every == 0 and not compares
            if compares or due or index == entries.last:
                stop = index if compares else index + 1
                if start < stop:
                    results += self.machine.apply(entries.slice(start, stop))
                start = index + 1
            if compares:
                self._compare(payload)
                results.append(None)
            if due:
                self._mark(index, payload, results[-1])
        return results

    def _mark(self, index: Index, payload: bytes, result: object) -> None:
        self._marks[index] = digest(self.machine, result), payload[:100]
        if len(self._marks) > MARKS_MAX:
            del self._marks[next(iter(self._marks))]

    def _compare(self, comparison: bytes) -> None:
        try:
            digests = dict(cbor2.loads(comparison[len(MAGIC) :]))
        except (cbor2.CBORError, TypeError, ValueError):
            return  # a client's bytes that only begin like a comparison
        for index, theirs in digests.items():
            if index not in self._marks:
                continue
            ours, payload = self._marks.pop(index)
            if ours != theirs:
                raise MachineFailed(
                    f"this server differs from another one since entry {index}, {payload!r}, or "
                    f"one between it and entry {self._agreed}, after which they were alike: "
                    f"{CAUSES}. This server stops: fix the machine, then restart all"
                )
            self._agreed = index
