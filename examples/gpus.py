"""A registry of GPU workers. Usage: gpus.py NAME HOST:PORT SEED:PORT [MODEL].

Start three servers, which have no model, and then any number of workers.
"""

import asyncio
import sys

from attrs import evolve, frozen

import catalog
from catalog import Command, Feature, Query, Refuse, Store, Table


@frozen
class Worker:
    """A machine with a GPU; `job` is empty while it is free."""

    name: str
    model: str
    job: str = ""


WORKERS = Table(
    "workers", Worker, "name", {"free": lambda one: [] if one.job else [one.model]}, ttl=10
)
"""A worker is removed ten seconds after its process has died."""


@WORKERS.on_keep
@frozen
class Offer(Command[None]):
    """Add a worker through `keep`, or make it free again; that is refused if it is gone."""

    worker: Worker

    def apply(self, db: Store) -> None:
        db[WORKERS].put(self.worker)


@frozen
class Claim(Command[Worker]):
    """Give a free worker to a job; two jobs never get the same one."""

    model: str
    job: str

    def apply(self, db: Store) -> Worker:
        for worker in db[WORKERS].where("free", self.model):
            return db[WORKERS].put(evolve(worker, job=self.job))
        raise Refuse(f"no {self.model} is free")


@frozen
class Workers(Query[tuple[Worker, ...]]):
    """Return all workers, or the free ones of a model."""

    free: str = ""

    def run(self, db: Store) -> tuple[Worker, ...]:
        return db[WORKERS].where("free", self.free) if self.free else db[WORKERS].all()


GPUS = Feature("gpus", [WORKERS], [Offer, Claim], [Workers])


async def stay_listed(node: "catalog.aio.Registry | catalog.Registry", worker: Worker) -> None:
    """Keep the worker's row, through any outage."""
    async with node.keep(WORKERS, worker) as kept:
        await kept.wait_lost()  # a real worker would run its jobs here


async def main(name: str, bind: str, seed: str, model: str = "") -> None:
    """Run one of three servers, or a worker that keeps itself listed; print each change."""
    config = catalog.AgentConfig(name, bind=bind, join=[seed], retry_join=60.0)
    if not model:
        config = evolve(config, server=True, bootstrap_expect=3, data_dir=name)
    async with catalog.aio.open_node(config, GPUS) as node, asyncio.TaskGroup() as tasks:
        if model:
            tasks.create_task(stay_listed(node, Worker(name, model)))
        async for workers in node.watch(Workers()):
            print(workers, flush=True)


if __name__ == "__main__":
    if len(sys.argv) not in (4, 5):
        sys.exit(__doc__)
    asyncio.run(main(*sys.argv[1:]))
