"""The machines of one run, and all that its callers have observed."""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from itertools import count
from logging import getLogger
from random import Random

import trio

from quorum import Client, Config, connect
from quorum._config import tuned
from tests.simulation.api.availability import Availability
from tests.simulation.api.checks import Holders, Items, Keys, Orders, require
from tests.simulation.api.hosts import ADDRESSES, NAMES, TIMEOUT, Host
from tests.simulation.api.network import HERE, Network
from tests.simulation.settings import draw_seconds

CLIENTS = ("c1", "c2", "operator")

WAIT_MAX = 90.0
"""Seconds in which the cluster must do anything that an operator waits for."""

POLL_SECONDS = 0.2
"""The interval of an operator's checks, as in the runbooks."""


class World:
    """Everything that the procedures, the faults and the workload share."""

    def __init__(
        self, random: Random, nursery: trio.Nursery, counts: Counter[str], **settings: object
    ) -> None:
        self.random, self.nursery, self.counts = random, nursery, counts
        self.config = tuned(
            Config(),
            heartbeat=0.75,
            election_timeout=2.0,
            disk_grace=3.0,
            snapshot_entries=random.choice((8, 30)),
            tail_entries=random.choice((0, 5)),
        )
        self.config = tuned(self.config, **settings)
        self.pause = random.choice((0.2, 0.8, 1.5, 1.5))
        """The mean time between two calls of a client, in seconds."""
        self.presence_ttl = draw_seconds(random, 15.0, least=4.0)
        """The TTL of the key in `presence`, which must outlast an election."""
        self.network = Network(random)
        self.network.draw_delays(NAMES + CLIENTS)
        self.hosts = {
            name: Host(name, self.network, self.config, random, nursery) for name in NAMES
        }
        self.availability = Availability(self.hosts.values(), self.network, CLIENTS)
        self.numbers = count(1)
        """Unique numbers for orders, keys and items."""
        self.cluster = 0
        """The number of restores and recoveries so far."""
        self.orders, self.holders, self.keys, self.items = Orders(), Holders(), Keys(), Items()
        self.orders_before_upgrade: int | None = None
        """The number of known orders when `upgrade` was first called."""
        self.is_upgraded = False
        self.has_faults = False
        """True while a procedure with faults runs."""
        self.is_working = True
        """False when the callers are to begin no further call."""
        self.calls = 0
        """The calls that have not returned."""

    def note(self, what: str, detail: object = "") -> None:
        """Count an event, and log it."""
        self.counts[what] += 1
        getLogger("simulation").info("* %s %s", what, detail)

    @property
    def servers(self) -> list[Host]:
        """The machines whose server is meant to run."""
        return [host for host in self.hosts.values() if host.is_started]

    def links_of(self, name: str, others: Sequence[str] = NAMES + CLIENTS) -> list[tuple[str, str]]:
        """Return the links between one machine and others, in both directions."""
        return [link for other in others for link in ((name, other), (other, name))]

    def begin_cluster(self, orders: list[int]) -> None:
        """Record a restore or a recovery, after which at least these orders must be there."""
        self.cluster += 1
        self.orders, self.items = Orders(orders, self.orders.refused), Items()
        self.keys.unseen.clear()

    @asynccontextmanager
    async def connect(self, name: str, home: Host | None = None) -> AsyncIterator[Client]:
        """Connect from the machine of a client. With `home`, it prefers that server."""
        addresses = [ADDRESSES[server] for server in self.random.sample(NAMES, len(NAMES))]
        prefer = ADDRESSES[home.name] if home else None
        here = HERE.set(name)
        try:
            async with connect(addresses, prefer=prefer, timeout=TIMEOUT) as client:
                yield client
        finally:
            HERE.reset(here)

    async def wait_until(self, condition: Callable[[], object], what: str) -> None:
        """Look at a condition from time to time until it holds."""
        deadline = trio.current_time() + WAIT_MAX
        while not condition():
            require(trio.current_time() < deadline, "Progress", f"it is still not true that {what}")
            await trio.sleep(POLL_SECONDS)
