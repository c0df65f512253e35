"""One server whose callers are not tasks of trio, driven by JSON lines on its standard input.

    python -m benchmarks.facade_node aio --id 0 --peers 127.0.0.1:7001,... --dir D

This works like `benchmarks/node.py`, with the commands {"cmd": "role"} and {"cmd": "load", "c":
256, "size": 128, "warm": 1, "secs": 3} only: the callers are tasks of asyncio ("aio") or threads
("blocking"). `python -m benchmarks facades` is the way to run it for figures.
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import json
import os
import sys
import time
from functools import partial
from pathlib import Path
from threading import Thread
from typing import Any

from benchmarks.node import Load, Null, say
from quorum import JournalStorage, Members, TcpLinks, aio, blocking


def settings(options: argparse.Namespace) -> dict[str, Any]:
    """Return the arguments for any variant of `open_server`."""
    index, peers = options.id, options.peers.split(",")
    names = [f"n{number}" for number in range(len(peers))]
    name, (host, _, port) = names[index], peers[index].rpartition(":")
    addresses = {peer: at for peer, at in zip(names, peers, strict=True) if peer != name}
    members = Members(voters=tuple(names))
    return {
        "id": name,
        "machine": Null(),
        "storage": JournalStorage(
            Path(options.dir) / "journal", node=name, cluster="benchmark", members=members
        ),
        "links": TcpLinks(name, "benchmark", listen=(host, int(port)), addresses=addresses),
    }


def measure(load: Load, *, warm: float, secs: float) -> None:
    """Warm up, measure and report, while the callers run elsewhere."""
    time.sleep(warm)
    say(ev="begin")
    load.recording, begun = True, time.perf_counter()
    time.sleep(secs)
    load.recording, elapsed = False, time.perf_counter() - begun
    say(ev="end")
    load.report(elapsed)


async def serve_asyncio(options: argparse.Namespace) -> None:
    """Run the server with asyncio tasks as callers, until the process is killed."""
    async with aio.open_server(**settings(options)) as server:
        gc.collect()
        gc.freeze()
        say(ev="ready")
        while command := json.loads(await asyncio.to_thread(sys.stdin.readline) or "null"):
            if command["cmd"] == "role":
                say(ev="role", leader=server.is_leader and server.applied_index > 0)
                continue
            load = Load(partial(server.propose, os.urandom(command["size"])))
            callers = [asyncio.create_task(load.caller()) for _ in range(command["c"])]
            times = {"warm": command["warm"], "secs": command["secs"]}
            await asyncio.to_thread(partial(measure, load, **times))
            await asyncio.wait(callers)


def serve_threads(options: argparse.Namespace) -> None:
    """Run the server with threads as callers, until the process is killed."""
    with blocking.open_server(**settings(options)) as server:
        gc.collect()
        gc.freeze()
        say(ev="ready")
        for line in sys.stdin:
            command = json.loads(line)
            if command["cmd"] == "role":
                say(ev="role", leader=server.is_leader and server.applied_index > 0)
                continue
            payload = os.urandom(command["size"])

            async def propose(payload: bytes = payload) -> None:
                server.propose(payload)

            load = Load(propose)
            for _ in range(command["c"]):
                # A coroutine that never waits runs in a thread as it is.
                Thread(target=load.caller().send, args=(None,), daemon=True).start()
            measure(load, warm=command["warm"], secs=command["secs"])


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("by", choices=["aio", "blocking"], help="what the callers are")
    parser.add_argument("--id", type=int, required=True, help="which of the peers this server is")
    parser.add_argument("--peers", required=True, help="host:port of every server, comma-separated")
    parser.add_argument("--dir", required=True, help="where the journal goes")
    options = parser.parse_args()
    if options.by == "aio":
        asyncio.run(serve_asyncio(options))
    else:
        serve_threads(options)


if __name__ == "__main__":
    main()
