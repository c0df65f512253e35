"""A registry of GPU workers. Usage: gpus.py NAME HOST:PORT SEED:PORT [MODEL].

Start three servers without a MODEL, then any number of workers.
"""

import asyncio
import sys
from signal import SIGTERM, signal

from attrs import Factory, define, evolve, frozen

import catalog
import quorum
from catalog import READ, WRITE, BaseRegistry, Holder, KeptTable, Need, Refused, needs


@frozen
class Worker:
    """A machine with a GPU; `job` is empty while it is free."""

    name: str
    model: str
    job: str = ""


@define
class Gpus(BaseRegistry):
    """The replicated class. `needs` applies only if access control is enabled."""

    workers: KeptTable[Worker] = Factory(KeptTable)

    @needs(Need("gpus", WRITE))
    @quorum.command
    def offer(self, worker: Worker, holder: Holder) -> None:
        """Add a worker through `keep`. It is removed ten seconds after its process dies."""
        self.workers.hold(worker.name, worker, holder, ttl=10)

    @needs(Need("gpus", WRITE))
    @quorum.command
    def claim(self, model: str, job: str) -> Worker:
        """Assign a free worker to a job; two jobs never get the same one."""
        for worker in self.free(model):
            self.workers.put(worker.name, busy := evolve(worker, job=job))
            return busy
        raise Refused(f"no {model} is free")

    @needs(Need("gpus", WRITE))
    @quorum.command
    def finish(self, worker: Worker) -> None:
        """Mark a worker as free again. Fails if the worker no longer exists."""
        self.workers.put(worker.name, evolve(worker, job=""))

    @needs(Need("gpus", READ))
    def free(self, model: str) -> tuple[Worker, ...]:
        """Return the free workers of a model."""
        return tuple(
            worker for worker in self.workers.where("model", model).values() if not worker.job
        )

    @needs(Need("gpus", READ))
    def listed(self) -> tuple[Worker, ...]:
        """Return all workers."""
        return tuple(self.workers.scan().values())


async def stay_listed(agent: "catalog.aio.Agent | catalog.Agent", worker: Worker) -> None:
    """Keep the worker's ephemeral row registered, even across outages."""
    async with agent.keep(Gpus.offer, worker) as kept:
        await kept.wait_lost()  # a real worker would run its jobs here


async def main(name: str, bind: str, seed: str, model: str = "") -> None:
    """Run one of three servers, or a worker that keeps itself listed; print each change."""
    config = catalog.AgentConfig(name, bind=bind, join=[seed], retry_join=60.0)
    if not model:
        config = evolve(config, server=True, bootstrap_expect=3, data_dir=name)
    async with catalog.aio.open_catalog(config, Gpus()) as agent, asyncio.TaskGroup() as tasks:
        if model:
            tasks.create_task(stay_listed(agent, Worker(name, model)))
        async for workers in agent.watch(Gpus.listed):
            print(workers, flush=True)


if __name__ == "__main__":
    if len(sys.argv) not in (4, 5):
        sys.exit(__doc__)
    signal(SIGTERM, lambda *_: sys.exit())  # hand over leadership, and save the state
    asyncio.run(main(*sys.argv[1:]))
