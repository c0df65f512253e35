"""A job scheduler built from Raft and gossip.

Run `demo.py` to see it work. docs/tutorials/raft-and-gossip.md explains the code and its settings.
"""

import os
import sys
from asyncio import TaskGroup, run, sleep
from contextlib import suppress
from dataclasses import dataclass, field
from time import monotonic

import quorum.aio
import rumor.aio
from rumor import Health

POLL_SECONDS = 0.2
GRACE_SECONDS = 30.0  # three times gossip's `reconnect_interval`


@dataclass(frozen=True)
class Worker:
    """One process. After a restart it has a new `run_id`, and so is a different worker."""

    name: str
    run_id: int


@dataclass
class Scheduler:
    """The replicated state: each job with its worker, or with `None` while it waits."""

    jobs: dict[str, Worker | None] = field(default_factory=dict)

    @quorum.command
    def submit(self, job: str) -> None:
        self.jobs.setdefault(job, None)

    @quorum.command
    def remove(self, job: str) -> None:
        self.jobs.pop(job, None)

    @quorum.command
    def assign(self, job: str, worker: Worker) -> None:
        """Assign a job, unless it has stopped waiting or the worker has become busy."""
        if job in self.jobs and self.jobs[job] is None and worker not in self.jobs.values():
            self.jobs[job] = worker

    @quorum.command
    def evict(self, worker: Worker) -> None:
        self.jobs = {job: None if owner == worker else owner for job, owner in self.jobs.items()}

    def assignments(self) -> dict[str, Worker | None]:
        return self.jobs


async def lead(replica: quorum.aio.Replica[Scheduler], gossip: rumor.aio.Agent) -> None:
    """Evict dead workers and assign waiting jobs, for one term as the leader."""
    term, elected_at = replica.server.term, monotonic()
    seen_alive: set[Worker] = set()
    while True:
        members, loads = await gossip.members, await gossip.records("load")
        jobs = await replica.read(Scheduler.assignments)  # waits if we are cut off
        if not replica.server.is_leader or replica.server.term != term:
            return

        health = {Worker(one.name, one.run_id): one.health for one in members.values()}
        alive = {worker for worker in health if health[worker] is Health.ALIVE}
        busy = {worker for worker in jobs.values() if worker}
        seen_alive = alive | (seen_alive & busy)

        gone = {worker for worker in busy - alive if health.get(worker) is not Health.SUSPECT}
        if monotonic() < elected_at + GRACE_SECONDS:
            gone &= seen_alive  # after an outage, gossip may still be looking for the others
        for worker in gone:
            await replica.do(Scheduler.evict, worker)

        idle = [worker for worker in alive - busy if "load" in loads.get(worker.name, {})]
        idle.sort(key=lambda worker: (float(loads[worker.name]["load"]), worker.name))
        waiting = [job for job in jobs if jobs[job] is None]
        for job, worker in zip(waiting, idle, strict=False):
            await replica.do(Scheduler.assign, job, worker)
        await sleep(POLL_SECONDS)


async def run_server(replica: quorum.aio.Replica[Scheduler], gossip: rumor.aio.Agent) -> None:
    """Lead whenever Raft elects this server."""
    while True:
        if replica.server.is_leader:
            with suppress(quorum.Unavailable, quorum.Indeterminate):  # the next leader retries
                await lead(replica, gossip)
        await sleep(POLL_SECONDS)


async def publish_load(gossip: rumor.aio.Agent) -> None:
    """Publish this machine's load every second. None of this touches the Raft log."""
    while True:
        await gossip.publish("load", str(os.getloadavg()[0]).encode())
        await sleep(1)


async def run_worker(client: quorum.aio.Client[Scheduler], gossip: rumor.aio.Agent) -> None:
    """Follow this worker's assignments. A real worker would start and stop its jobs here."""
    me = Worker(gossip.name, (await gossip.members)[gossip.name].run_id)
    async with TaskGroup() as tasks:
        tasks.create_task(publish_load(gossip))
        async for jobs in client.watch(Scheduler.assignments):
            print(me.name, "runs", [job for job in jobs if jobs[job] == me], flush=True)


async def main(role: str, name: str, bind: str) -> None:
    """Join the gossip pool. `quorum` reads its addresses and the secret from the environment."""
    seeds, secret = os.environ["GOSSIP_SEEDS"].split(","), os.environ["QUORUM_SECRET"]
    async with rumor.aio.open_agent(name, bind=bind, seeds=seeds, secret=secret) as gossip:
        if role == "server":
            async with quorum.aio.serve(Scheduler(), name=name, directory=name) as replica:
                await run_server(replica, gossip)
        else:
            async with quorum.aio.connect(state_type=Scheduler) as client:
                await run_worker(client, gossip)


if __name__ == "__main__":
    if len(sys.argv) != 4 or sys.argv[1] not in ("server", "worker"):
        sys.exit("usage: registry.py server|worker NAME GOSSIP_HOST:PORT")
    run(main(*sys.argv[1:]))
