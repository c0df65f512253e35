"""Keeps a `Schedules` alongside the pages, so that jobs and locks need no second cluster.

Clients of `quorum.connect` call it like any replicated object. It shares the log with the pages,
and is saved in the header of their checkpoints and snapshots.
"""

from __future__ import annotations

from collections.abc import Iterator
from io import BytesIO
from typing import Any, BinaryIO, Final

import cbor2
from attrs import evolve

from quorum import Server
from quorum.batteries import Schedules
from quorum.lowlevel import Entries, Replicated, Sessions, activate_release
from quorum_sqlite.machine import PageMachine, State, Step

CALL: Final = -1
"""The step in which `PageMachine` hands an entry back to us. It is never in Raft's log."""

_CBOR_MAP: Final = range(0xA0, 0xC0)
"""The first byte of an encoded dict; see RFC 8949, section 3.1."""


class PagesAndSchedules(PageMachine):
    """The state machine of a server."""

    def __init__(self) -> None:
        super().__init__()
        self.schedules = Replicated(Schedules(), awaits_activation=True)
        self.release = self.schedules.release
        self._sessions = Sessions(self.schedules)
        self._empty = self._sessions.snapshot()
        self._results: dict[int, Any] = {}
        """The results of the calls in the entries that are being applied, by their index."""

    async def activate_releases(self, server: Server) -> None:
        """Switch to the `Schedules` of this release once all servers have it; until cancelled."""
        await activate_release(server, self.schedules)

    @property
    def state(self) -> State:
        """A checkpoint or a snapshot replaces it, and the schedules with it."""
        return self._state

    @state.setter
    def state(self, state: State) -> None:
        self._state = state
        if state.schedules:
            self._sessions.restore(state.schedules)

    def apply(self, entries: Entries) -> list[Any]:
        """Turn each call into a step, so that it is applied and saved in order with the others."""
        payloads = list(entries.payloads)
        for place, payload in enumerate(payloads):
            if is_call(payload):
                entry = entries.terms[place], entries.stamps[place], entries.kinds[place], payload
                payloads[place] = cbor2.dumps(["", [[CALL, entries.first + place, *entry]]])
        self._results.clear()
        super().apply(evolve(entries, payloads=tuple(payloads)))
        return [self._results.get(index) for index in range(entries.first, entries.last + 1)]

    def _apply(self, sender: str, kind: Step, arguments: list[Any]) -> None:
        if int(kind) == CALL:
            index, term, stamp, entry_kind, payload = arguments
            entry = Entries(index, (term,), (stamp,), bytes([entry_kind]), (payload,))
            [self._results[index]] = self._sessions.apply(entry)
        else:
            super()._apply(sender, kind, arguments)

    def after_recovery(self, index: int, stamp: int) -> None:
        """Handle a cluster recovery, which also ends the sessions and revokes the locks."""
        super().after_recovery(index, stamp)
        self._sessions.after_recovery(index, stamp)

    def sync(self, index: int) -> None:
        """See `OnDisk.sync`."""
        self.state.schedules = self._snapshot_bytes()
        super().sync(index)

    def export(self) -> BinaryIO:
        """See `OnDisk.export`."""
        self.state.schedules = self._snapshot_bytes()
        return super().export()

    def state_digest(self) -> Iterator[bytes]:
        """Include the schedules in the form that all releases write alike."""
        is_comparable = self.schedules.has_common_digest
        self.state.schedules = self.schedules.state_digest() if is_comparable else b""
        return super().state_digest()

    def _snapshot_bytes(self) -> bytes:
        data = self._sessions.snapshot()
        assert isinstance(data, bytes), "a replicated object has no chunks"
        return b"" if data == self._empty else data


def is_call(payload: bytes) -> bool:
    """A call is in a session, or has a dict of arguments where other entries have their steps.

    Both follow a name in a short list. Only that name is decoded, because steps can be large.
    """
    if Sessions.is_request(payload):
        return True
    stream = BytesIO(payload)
    stream.seek(1)  # past the head of the list
    name = cbor2.load(stream)
    return payload[len(cbor2.dumps([name]))] in _CBOR_MAP
