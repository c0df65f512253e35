"""A registry of GPU workers: python gpus.py NAME BIND SEED [MODEL]; without a model, a server."""

import sys

import trio
from attrs import evolve, frozen

import catalog
from catalog import Command, Feature, Query, Refuse, Store, Table


@frozen
class Worker:
    """A machine with a GPU; `job` is empty while it is free."""

    name: str
    model: str
    job: str = ""


WORKERS = Table("workers", Worker, "name", {"free": lambda one: [] if one.job else [one.model]})


@frozen
class Offer(Command[None]):
    """Add a worker, or make it free again."""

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
class Remove(Command[None]):
    """Remove a worker."""

    name: str

    def apply(self, db: Store) -> None:
        db[WORKERS].delete(self.name)


@frozen
class Workers(Query[tuple[Worker, ...]]):
    """Return all workers, or the free ones of a model."""

    free: str = ""

    def run(self, db: Store) -> tuple[Worker, ...]:
        return db[WORKERS].where("free", self.free) if self.free else db[WORKERS].all()


async def remove_failed(leader: catalog.RunningServer) -> float:
    """Remove the workers that gossip reports as failed or left; look again in a minute."""
    gone = {member.name for member in await leader.members() if not member.health.alive}
    for worker in await leader.read(Workers()):
        if worker.name in gone:
            await leader.do(Remove(worker.name))
    return 60.0


GPUS = Feature("gpus", [WORKERS], [Offer, Claim, Remove], [Workers], on_leader=[remove_failed])


async def main(name: str, bind: str, seed: str, model: str = "") -> None:
    """Run one of three servers, or a worker that keeps itself listed; print each change."""
    config = catalog.AgentConfig(name, bind=bind, join=[seed], retry_join=60.0)
    if not model:
        config = evolve(config, server=True, bootstrap_expect=3, data_dir=name)
    async with catalog.open_node(config, GPUS) as node:
        async for workers in node.watch(Workers()):
            print(workers, flush=True)
            if model and all(worker.name != name for worker in workers):
                await node.do(Offer(Worker(name, model)))


if __name__ == "__main__":
    trio.run(lambda: main(*sys.argv[1:]))
