"""The machines of one application, and what its operator can do and see there."""

from __future__ import annotations

import re
import shutil
import time
from collections.abc import Callable
from functools import partial
from itertools import count
from pathlib import Path
from random import SystemRandom
from typing import TypeVar

from tests.soak.kinds.kind import Kind
from tests.soak.load import Batch, Load, Orders
from tests.soak.machines import SECRET, Machine, Service, Shell, append_line
from tests.soak.waiting import NotYet, wait_until

T = TypeVar("T")

NAMES = ("n1", "n2", "n3")
ORDERS_AS_PROOF = 3
"""The number of new orders that prove a machine works. The first may be older than the fault."""


class Site:
    """Three machines under load. At first nothing runs on them, and `close` ends all that does."""

    def __init__(self, kind: Kind, home: Path, timeout: float) -> None:
        self.kind, self.home, self.timeout = kind, home, timeout
        self.release = 1
        self.load = Load()
        self.agentless = Service(home / "agentless.log")
        """A program that runs on none of the machines, so that no incident hits it."""
        self._started_at = time.monotonic()
        # The network does not depend on the seed, so that two runs can use the same seed at once.
        self._network = f"127.{SystemRandom().randrange(1, 255)}.{SystemRandom().randrange(256)}"
        self._host_numbers = count(1)

        shutil.copytree(kind.examples, self.code)
        self.machines = [Machine(name, self.new_host(), home / name, self.code) for name in NAMES]
        for machine in self.machines:
            machine.folder.mkdir()
            self.load.add_customer(machine)

    def close(self) -> None:
        for machine in self.machines:
            machine.kill()
        self.agentless.kill()
        self.load.close()

    @property
    def code(self) -> Path:
        """The folder of the newest release."""
        return self.home / f"release-{self.release}"

    @property
    def addresses(self) -> dict[str, str]:
        """Where the servers really are, by name."""
        return {machine.name: machine.address for machine in self.machines}

    def new_host(self) -> str:
        return f"{self._network}.{next(self._host_numbers) % 256}"

    def others(self, machine: Machine) -> list[Machine]:
        return [other for other in self.machines if other is not machine]

    def report(self, text: str, indent: int = 4) -> None:
        """Report the progress."""
        print(f"{time.monotonic() - self._started_at:5.0f} s  {' ' * indent}{text}", flush=True)
        append_line(self.home / "operator.log", text)

    # What the operator does

    def run(self, machine: Machine, line: str) -> str:
        """Type a command on a machine, and return what it prints. Raise `NotYet` if it fails."""
        return self._shell(machine).run(line, self.home / "operator.log")

    def start(self, *machines: Machine) -> None:
        """Start what does not run on these machines."""
        self.start_servers(*machines)
        for machine in machines:
            if not machine.web.is_started:
                machine.web.start(self._shell(machine), self.kind.web_command(machine))

    def start_servers(self, *machines: Machine) -> None:
        for machine in machines:
            if not machine.server.is_started:
                machine.data.mkdir(exist_ok=True)
                machine.server.start(self._shell(machine), self.kind.server_command(machine))

    def start_agentless(self) -> None:
        """Start the program without an agent, unless it runs or this kind has none."""
        line = self.kind.agentless_command(",".join(self.addresses.values()))
        if line and not self.agentless.is_started:
            self.agentless.start(self._shell(self.machines[0]), line)

    def discard_data(self, machine: Machine) -> None:
        """Take the directory of a stopped server away."""
        shutil.rmtree(machine.data)

    def save_backup(self) -> Path:
        """Save a backup over the previous one, as a nightly job does. It has one attempt."""
        file = self.home / "backup"
        servers = ",".join(self.addresses.values())
        options = f"--timeout {self.timeout} {self.kind.token_option(self.machines[0])}"
        self.run(self.machines[0], f"quorum backup save {servers} {file} {options}")
        return file

    def place(self, machine: Machine, batch: Batch) -> Orders:
        """Send batches of this size until one is acknowledged, and return that one."""
        goal = f"{machine} stores {batch.orders} orders"
        return self.wait_until(goal, partial(self.load.place, machine, batch))

    def _shell(self, machine: Machine) -> Shell:
        """Return the environment of each server, worker and command on a machine."""
        return Shell(machine.code, {"QUORUM_SECRET": SECRET, **self.kind.variables(machine)})

    # What the operator waits for

    def wait_until(self, goal: str, attempt: Callable[[], T]) -> T:
        """Wait for a condition, but fail at once after a crash or a wrong answer."""

        def watchful_attempt() -> T:
            self.load.check_answers()
            self.agentless.check_alive()
            for machine in self.machines:
                for service in machine.services:
                    service.check_alive()
            return attempt()

        return wait_until(goal, watchful_attempt, self.timeout)

    def wait_ready(self) -> Machine:
        """Wait until `quorum status` is content with all started servers. Return the leader."""
        started = [machine for machine in self.machines if machine.server.is_started]

        def find_leader() -> Machine:
            status = self.run(started[0], f"quorum status {started[0].address}")
            roles = {machine: _role_if_ready(machine, status) for machine in started}
            leaders = [machine for machine, role in roles.items() if role == "leader"]
            tolerance = f"The cluster can lose {(len(started) - 1) // 2} "
            if len(leaders) != 1 or None in roles.values() or tolerance not in status:
                raise NotYet(f"`quorum status` prints:\n{status}")
            return leaders[0]

        return self.wait_until("all servers are ready", find_leader)

    def wait_for_orders(self, *machines: Machine) -> None:
        """Wait until each of these machines has acknowledged further orders."""
        goals = {machine: self.load.successes[machine] + ORDERS_AS_PROOF for machine in machines}

        def expect_orders(machine: Machine) -> None:
            if self.load.successes[machine] < goals[machine]:
                raise NotYet(self.load.last_refusal.get(machine, "It has refused none."))

        for machine in machines:
            self.wait_until(f"{machine} acknowledges orders", partial(expect_orders, machine))


def _role_if_ready(machine: Machine, status: str) -> str | None:
    """Return the role of a voter that the table shows as ready, and at its true address."""
    row = rf"^{machine.name} +{re.escape(machine.address)} +(leader|voter) .* ready$"
    found = re.search(row, status, re.MULTILINE)
    return found[1] if found else None
