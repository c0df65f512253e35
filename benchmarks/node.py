"""One server of a cluster under load, driven by JSON lines on its standard input.

    python benchmarks/node.py --id 0 --peers 127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003 --dir D

This *node program* prints {"ev": "ready"} once it accepts commands;
`quorum._cli.bench_harness.cluster` describes the protocol. The commands are:

    {"cmd": "role"}         report this server's role
    {"cmd": "load", "c": 16, "size": 128, "warm": 1, "secs": 3}
                            propose from c callers in a closed loop; "many": 100 sends batches
    {"cmd": "lread", ...}   the same with read barriers; "lease": true uses lease reads
    {"cmd": "probe"}        report when proposals succeed again
    {"cmd": "quit"}         exit

`--memory` disables disk writes. With `--lease`, the servers assume at most 10 % clock drift. To get
results, run `python -m benchmarks compare`.
"""

from __future__ import annotations

import argparse
import gc
import json
import os
import sys
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from functools import partial
from itertools import chain, repeat
from pathlib import Path
from typing import Any

import trio
from attrs import evolve

from quorum import Config, QuorumError, Server
from quorum._cli.bench_harness.load import Window, node_parser, say
from quorum._config import tuned
from quorum.lowlevel import (
    Entries,
    JournalStorage,
    Members,
    MemoryStorage,
    StateMachine,
    TcpLinks,
    open_server,
)
from quorum.storage import Storage

MEBIBYTE = 1 << 20


class Null(StateMachine):
    """A minimal state machine that counts. It can carry some MiB of constant state."""

    def __init__(self, *, state: int = 0) -> None:
        self.applied = 0
        self.state = os.urandom(MEBIBYTE) if state else b""
        self.copies = state

    def apply(self, entries: Entries) -> Sequence[None]:
        """See `StateMachine.apply`."""
        self.applied += len(entries)
        return (None,) * len(entries)

    def snapshot(self) -> Iterator[bytes]:
        """See `StateMachine.snapshot`."""
        return chain([b"%020d" % self.applied], repeat(self.state, self.copies))

    def restore(self, snapshot: bytes) -> None:
        """See `StateMachine.restore`."""
        self.applied = int(snapshot[:20])


class Load:
    """A closed loop of trio's tasks, each with one request in flight. Errors are counted."""

    def __init__(self, request: Callable[[], Awaitable[object]], *, many: int = 1) -> None:
        self.request = request
        self.window = Window(many=many)

    async def run(self, *, c: int, warm: float, secs: float) -> None:
        """Warm up, measure, report."""
        async with trio.open_nursery() as nursery:
            for _ in range(c):
                nursery.start_soon(self.caller)
            await trio.sleep(warm)
            self.window.begin()
            await trio.sleep(secs)
            result = self.window.end()
            nursery.cancel_scope.cancel()
        say(**result)

    async def caller(self) -> None:
        """Send requests one after another."""
        request, note, clock = self.request, self.window.note, time.perf_counter
        while True:
            begun = clock()
            try:
                await request()
            except QuorumError:
                self.window.errors += 1
                await trio.sleep(0.001)
            else:
                note(begun)


async def probe(server: Server) -> None:
    """Report the first successful proposal after a failed one."""
    working = False
    while True:
        try:
            with trio.fail_after(0.1):
                await server.propose(b"x" * 128)
        except (QuorumError, trio.TooSlowError):
            working = False
        else:
            if not working:
                say(ev="ok", t=time.time())
            working = True
        await trio.sleep(0.01)


def proposals(server: Server, size: int, many: int) -> Load:
    """Return a load of single or batched proposals."""
    payload = os.urandom(size)
    if many == 1:
        return Load(partial(server.propose, payload))
    return Load(partial(server.propose_many, (payload,) * many), many=many)


async def read_commands(execute: Callable[[dict[str, Any]], Awaitable[None]]) -> None:
    """Execute the commands on standard input until it ends."""
    pending = b""
    async with trio.lowlevel.FdStream(os.dup(sys.stdin.fileno())) as stdin:
        async for data in stdin:
            *lines, pending = (pending + data).split(b"\n")
            for line in lines:
                await execute(json.loads(line))


async def execute(
    server: Server, machine: Null, nursery: trio.Nursery, command: dict[str, Any]
) -> None:
    """Execute one command."""
    match command.pop("cmd"):
        case "role":
            ready = server.is_leader and server.applied_index > 0
            term = server.statistics().term
            say(ev="role", leader=ready, applied=machine.applied, term=term)
        case "load":
            load = proposals(server, command.pop("size"), command.pop("many", 1))
            nursery.start_soon(partial(load.run, **command))
        case "lread":
            command.pop("size", None)
            lease = command.pop("lease", False)
            load = Load((lambda: server.read_barrier(lease=True)) if lease else server.read_barrier)
            nursery.start_soon(partial(load.run, **command))
        case "probe":
            nursery.start_soon(probe, server)
        case "quit":
            nursery.cancel_scope.cancel()


async def serve(options: argparse.Namespace) -> None:
    index, peers, directory = options.id, options.peers.split(","), options.dir
    names = [f"n{number}" for number in range(len(peers))]
    members = Members(voters=tuple(names))
    name, (host, _, port) = names[index], peers[index].rpartition(":")
    storage: Storage
    if options.memory:
        storage = MemoryStorage(members=members)
    else:
        path = Path(directory) / "journal"
        path.mkdir(exist_ok=True)
        storage = JournalStorage(path, name=name, cluster="benchmark", members=members)
    addresses = {peer: at for peer, at in zip(names, peers, strict=True) if peer != name}
    links = TcpLinks(name, "benchmark", bind=(host, int(port)), addresses=addresses)
    machine = Null(state=options.state)
    config = evolve(Config.lan(), read_lease=0.1 if options.lease else None)
    config = tuned(config, snapshot_entries=options.snapshot_entries)
    async with (
        open_server(name, machine, storage=storage, links=links, config=config) as server,
        trio.open_nursery() as nursery,
    ):
        gc.collect()
        gc.freeze()
        say(ev="ready")
        await read_commands(partial(execute, server, machine, nursery))
        nursery.cancel_scope.cancel()


def main() -> None:
    parser = node_parser(__doc__)
    parser.add_argument("--memory", action="store_true", help="write nothing to disk")
    parser.add_argument("--lease", action="store_true", help="enable lease reads")
    parser.add_argument("--state", type=int, default=0, help="MiB of state in every snapshot")
    parser.add_argument("--snapshot-entries", type=int, default=None)
    trio.run(serve, parser.parse_args())


if __name__ == "__main__":
    main()
