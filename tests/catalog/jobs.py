"""A small registry without services, for the tests of calls."""

from __future__ import annotations

import decimal

from attrs import Factory, define, field, frozen
from attrs.validators import min_len

import quorum
from catalog import BaseRegistry, Refused, Reply
from catalog._registry.calls import now, reply
from catalog._registry.indexes import index_of, note_change
from quorum.batteries import Table

RUNS: list[str] = []
"""Gets an entry whenever `Jobs.names` runs."""


@frozen
class Job:
    name: str = field(validator=min_len(1))
    data: bytes = b""


@define
class Jobs(BaseRegistry):
    jobs: Table[str, Job] = Factory(Table)
    others: Table[str, Job] = Factory(Table)

    @quorum.command
    def add(self, data: bytes = b"") -> int:
        """Add one more job each time it is applied, and return the number of jobs."""
        self.put(Job(str(len(self.jobs) + 1), data))
        return len(self.jobs)

    @quorum.command
    def put(self, job: Job) -> int:
        self.jobs.put(job.name, job)
        note_change("jobs")
        return now().index

    @quorum.command
    def put_other(self, job: Job) -> None:
        self.others.put(job.name, job)

    @quorum.command
    def take_all(self) -> tuple[Job, ...]:
        return tuple(filter(None, map(self.jobs.pop, list(self.jobs.scan()))))

    @quorum.command
    def third(self, digits: int = 0) -> str:
        if digits:
            decimal.getcontext().prec = digits
        return str(decimal.Decimal(1) / 3)

    def count(self) -> int:
        return len(self.jobs)

    def all(self) -> tuple[Job, ...]:
        return tuple(self.jobs.scan().values())

    def page(self, datacenter: str = "", after: str = "", options: int = 9) -> list[str]:
        return [datacenter + name for name in self.jobs.scan() if name > after][:options]

    def names(self) -> Reply[tuple[str, ...]]:
        RUNS.append("run")
        return reply(tuple(self.jobs.scan()), index_of("jobs"))

    def unwilling(self) -> int:
        raise Refused("not today", "closed")
