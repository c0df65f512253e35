"""The program on each host: a server with default settings, and callers that record their calls.

Half of the callers use the server's replica, and half a client that prefers this server. All hosts
share the kernel's monotonic clock, so their times can be compared.
"""

from __future__ import annotations

import json
import logging
import os
import random
import sys
import time
from contextlib import suppress
from functools import partial
from typing import Any

import trio
from attrs import define, field

import quorum
from quorum._core import reads
from quorum._core.state import State

PORT = 7000
CALLERS = ("replica", "client")

CALL_SECONDS = 1.0
"""The timeout of a call."""

PAUSE_SECONDS = 0.05
"""The mean pause between two calls of one caller."""

LIST_SECONDS = 0.5
"""All callers move on to a new list so often, which keeps the search for an order short."""


@define
class Lists:
    """Lists of unique numbers. Each call returns a whole list, which shows the order of appends."""

    lists: dict[str, list[int]] = field(factory=dict)

    @quorum.command
    def append(self, key: str, value: int) -> list[int]:
        """Append a number."""
        self.lists.setdefault(key, []).append(value)
        return self.get(key)

    def get(self, key: str) -> list[int]:
        """Return one list."""
        return list(self.lists.get(key, ()))

    def get_all(self) -> dict[str, list[int]]:
        """Return all lists."""
        return self.lists


def plant_stale_read() -> None:
    """A server without a leader answers reads from its own state."""
    request = reads.on_read_requested

    def read_locally(state: State, event: Any) -> None:
        if state.leader is None:
            state.waiting_reads.append((state.commit, (event.tag,)))
            reads.answer(state)
        else:
            request(state, event)

    reads.on_read_requested = read_locally


def plant_commit_without_majority() -> None:
    """A leader commits whatever is on its own disk."""
    State.majority_match = lambda self: self.gate.durable  # type: ignore[method-assign]


BUGS = {"stale-read": plant_stale_read, "commit-without-majority": plant_commit_without_majority}


async def keep_calling(lists: Any, history: int, caller: str, *, writes: bool) -> None:
    """Record each result. An append is also recorded beforehand, in case it never returns."""
    while True:
        await trio.sleep(random.uniform(0, 2 * PAUSE_SECONDS))
        invoked = time.monotonic()
        key, value = str(int(invoked / LIST_SECONDS)), random.getrandbits(60) if writes else None
        call = {"caller": caller, "key": key, "value": value, "invoked": invoked}
        if writes:
            os.write(history, f"{json.dumps(call)}\n".encode())
        with suppress(quorum.Unavailable, quorum.Indeterminate):
            seen = await (
                lists.do(Lists.append, key, value) if writes else lists.read(Lists.get, key)
            )
            call |= {"seen": seen, "returned": time.monotonic()}
            os.write(history, f"{json.dumps(call)}\n".encode())


async def run(name: str, members: dict[str, str]) -> None:
    """Run the server and its callers until the process is killed."""
    history = os.open("history", os.O_WRONLY | os.O_APPEND)
    async with (
        quorum.serve(
            Lists(),
            name=name,
            data_dir="data",
            members=members,
            insecure=True,
            timeout=CALL_SECONDS,
        ) as replica,
        quorum.connect(
            list(members.values()), prefer=members[name], timeout=CALL_SECONDS
        ) as client,
        trio.open_nursery() as nursery,
    ):
        for caller, lists in zip(CALLERS, (replica, client), strict=True):
            for writes in (False, True):
                nursery.start_soon(partial(keep_calling, lists, history, caller, writes=writes))


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s")
    for bug in sys.argv[3:]:
        BUGS[bug]()
    trio.run(run, sys.argv[1], json.loads(sys.argv[2]))
