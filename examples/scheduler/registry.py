"""A job scheduler built from Raft and gossip.

Run `demo.py` to see it work. docs/tutorials/raft-and-gossip.md explains the code and its settings.
"""

import logging
import os
import sys
from asyncio import TaskGroup, run, sleep
from contextlib import suppress
from dataclasses import dataclass, field
from random import choice
from signal import SIGTERM, signal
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
    tokens: dict[str, int] = field(default_factory=dict)

    @quorum.command
    def submit(self, job: str) -> None:
        self.jobs.setdefault(job, None)

    @quorum.command
    def remove(self, job: str) -> None:
        self.jobs.pop(job, None)
        self.tokens.pop(job, None)

    @quorum.command
    def assign(self, job: str, worker: Worker, at: quorum.Moment = quorum.NOW) -> None:
        """Assign a job, unless it has stopped waiting or the worker has become busy."""
        if job in self.jobs and self.jobs[job] is None and worker not in self.jobs.values():
            self.jobs[job], self.tokens[job] = worker, at.index

    @quorum.command
    def evict(self, worker: Worker) -> None:
        self.jobs = {job: None if owner == worker else owner for job, owner in self.jobs.items()}

    def assignments(self) -> dict[str, Worker | None]:
        return self.jobs

    def jobs_of(self, worker: Worker) -> dict[str, int]:
        """Return the worker's jobs, each with its fencing token."""
        return {job: self.tokens.get(job, 0) for job in self.jobs if self.jobs[job] == worker}


async def lead(replica: quorum.aio.Replica[Scheduler], gossip: rumor.aio.Agent) -> None:
    """Evict dead workers and assign waiting jobs, for one term as the leader."""
    term = replica.server.term
    grace_from = in_touch_at = monotonic()
    seen_alive: set[Worker] = set()
    deaf_since: dict[Worker, float] = {}
    while True:
        servers = set((await replica.server.statistics()).members.voters)
        members, loads = await gossip.members, await gossip.records("load")
        jobs = await replica.read(Scheduler.assignments)  # waits if we are cut off
        if not replica.server.is_leader or replica.server.term != term:
            return

        now = monotonic()
        health = {Worker(name, member.run_id): member.health for name, member in members.items()}
        alive = {worker for worker in health if health[worker] is Health.ALIVE}
        ready = {worker for worker in alive if "load" in loads.get(worker.name, {})}
        busy = {worker for worker in jobs.values() if worker}
        seen_alive = alive | (seen_alive & busy)
        deaf_since = {worker: deaf_since.get(worker, now) for worker in (busy & alive) - ready}

        unseen = servers - {worker.name for worker in alive}
        if len(unseen) < len(servers) / 2:
            in_touch_at = now
        elif now < in_touch_at + GRACE_SECONDS:  # Raft reaches a majority, but gossip does not
            grace_from, seen_alive = now, set()
        else:
            await replica.server.transfer_leadership(choice(sorted(unseen)))
            return

        gone = {worker for worker in busy - alive if health.get(worker) is not Health.SUSPECT}
        gone |= {worker for worker in deaf_since if now > deaf_since[worker] + GRACE_SECONDS}
        if now < grace_from + GRACE_SECONDS:
            gone &= seen_alive  # after an outage, gossip may still be looking for the others
        for worker in gone:
            await replica.do(Scheduler.evict, worker)

        idle = sorted(ready - busy, key=lambda it: (float(loads[it.name]["load"]), it.name))
        waiting = [job for job in jobs if jobs[job] is None]
        with suppress(quorum.NotUpgraded):  # the jobs wait for the rollout, but evictions go on
            for job, worker in zip(waiting, idle, strict=False):
                await replica.do(Scheduler.assign, job, worker)
        await sleep(POLL_SECONDS)


async def run_server(replica: quorum.aio.Replica[Scheduler], gossip: rumor.aio.Agent) -> None:
    """Lead whenever Raft elects this server."""
    while True:
        if replica.server.is_leader:
            try:
                await lead(replica, gossip)
            except Exception:  # if it ended this process, it would end each next leader too
                logging.getLogger(__name__).exception("the leader's loop failed, and starts again")
                await sleep(1)
        await sleep(POLL_SECONDS)


async def publish_load(gossip: rumor.aio.Agent, watch: quorum.aio.Watch[object]) -> None:
    """Publish this machine's load every second, but only while we can hear of new jobs."""
    while True:
        await gossip.publish("load", str(os.getloadavg()[0]).encode() if watch.connected else None)
        await sleep(1)


async def run_worker(client: quorum.aio.Client[Scheduler], gossip: rumor.aio.Agent) -> None:
    """Follow this worker's assignments. A real worker would start and stop its jobs here."""
    me = Worker(gossip.name, (await gossip.members)[gossip.name].run_id)
    watch = client.watch(Scheduler.jobs_of, me)
    async with TaskGroup() as tasks:
        tasks.create_task(publish_load(gossip, watch))
        async for jobs in watch:
            print(me.name, "runs", list(jobs), "with tokens", list(jobs.values()), flush=True)


async def main(role: str, name: str, bind: str) -> None:
    """Join the gossip pool. `quorum` reads its addresses and the secret from the environment."""
    seeds, secret = os.environ["GOSSIP_SEEDS"].split(","), os.environ["QUORUM_SECRET"]
    async with rumor.aio.open_agent(name, bind=bind, join=seeds, secret=secret) as gossip:
        if role == "server":
            async with quorum.aio.serve(Scheduler(), name=name, data_dir=name) as replica:
                await run_server(replica, gossip)
        else:
            async with quorum.aio.connect(state_type=Scheduler) as client:
                await run_worker(client, gossip)


if __name__ == "__main__":
    if len(sys.argv) != 4 or sys.argv[1] not in ("server", "worker"):
        sys.exit("usage: registry.py server|worker NAME GOSSIP_HOST:PORT")
    signal(SIGTERM, lambda *_: sys.exit())  # hand over leadership, and save the state
    run(main(*sys.argv[1:]))
