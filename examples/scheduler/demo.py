"""Runs `registry.py` as seven processes, kills a worker and the leader, and shows what happens."""

import asyncio
import logging
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from time import monotonic

from registry import Scheduler

import quorum.aio
from quorumkit import free_ports  # provisional

PROGRAM = Path(__file__).resolve().with_name("registry.py")
SERVERS = ("s1", "s2", "s3")
WORKERS = ("w1", "w2", "w3", "w4")
TIMEOUT_SECONDS = 90

Processes = dict[str, subprocess.Popen[bytes]]


def configure() -> dict[str, str]:
    """Put the cluster's settings in the environment, and return each gossip address."""
    addresses = (f"127.0.0.1:{port}" for port in free_ports(2 * len(SERVERS) + len(WORKERS)))
    raft = {name: next(addresses) for name in SERVERS}
    gossip = {name: next(addresses) for name in SERVERS + WORKERS}
    secret = subprocess.check_output([sys.executable, "-m", "quorum", "secret"], text=True)
    os.environ.update(
        QUORUM_SECRET=secret.strip(),
        QUORUM_MEMBERS=",".join(f"{name}={raft[name]}" for name in SERVERS),
        QUORUM_SERVERS=",".join(raft.values()),
        GOSSIP_SEEDS=",".join(gossip[name] for name in SERVERS),
    )
    return gossip


@contextmanager
def start_cluster() -> Iterator[Processes]:
    """Run the processes in a temporary directory. Print their output only if the demo fails."""
    with TemporaryDirectory() as directory, ExitStack() as stack:
        log, processes = Path(directory, "log"), Processes()
        output = stack.enter_context(log.open("a"))
        for name, address in configure().items():
            role = "server" if name in SERVERS else "worker"
            command = [sys.executable, str(PROGRAM), role, name, address]
            process = subprocess.Popen(command, cwd=directory, stdout=output, stderr=output)
            processes[name] = stack.enter_context(process)
            stack.callback(process.kill)
        try:
            yield processes
        except Exception:
            print(log.read_text(), file=sys.stderr)
            raise


async def show_until_placed(client: quorum.aio.Client[Scheduler], running: Processes) -> None:
    """Print the assignments as they change, until every job has a running worker."""
    started_at = monotonic()
    async for jobs in client.watch(Scheduler.assignments):
        names = {job: worker.name if worker else "--" for job, worker in jobs.items()}
        row = "   ".join(f"{job}: {name}" for job, name in names.items())
        print(f"{monotonic() - started_at:6.1f} s   {row}")
        if all(name in running for name in names.values()):
            return


async def main(running: Processes) -> None:
    """Play the part of a consumer, and of bad luck."""
    async with (
        asyncio.timeout(TIMEOUT_SECONDS),
        quorum.aio.connect(state_type=Scheduler, timeout=TIMEOUT_SECONDS) as client,
    ):
        print("Starting three servers and four workers, and submitting two jobs")
        await client.do(Scheduler.submit, "encode")
        await client.do(Scheduler.submit, "index")
        await show_until_placed(client, running)
        await asyncio.sleep(3)  # let the remaining workers join

        worker = (await client.read(Scheduler.assignments))["encode"]
        print(f"Killing the worker {worker.name}")
        running.pop(worker.name).kill()
        await show_until_placed(client, running)

        leader = str((await client.status()).leader)
        print(f"Killing the leader {leader}, and submitting a third job")
        running.pop(leader).kill()
        await client.do(Scheduler.submit, "report")
        await show_until_placed(client, running)
        print(f"The new leader is {(await client.status()).leader}")


if __name__ == "__main__":
    logging.basicConfig(level=logging.ERROR)  # the client would warn of each server that is down
    with start_cluster() as cluster:
        asyncio.run(main(cluster))
