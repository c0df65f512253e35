"""What differs between the kinds of applications. Steps and checks are the same for all.

Each application stores a list of orders at `POST /orders`, and answers 201, or 503 in an outage.
At `GET /summary`, a worker gives its process ID and says what it knows.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable
from pathlib import Path
from typing import TypeAlias

from tests.soak.load import Batch, Orders
from tests.soak.machines import WEB_PORT, WORKERS, Machine

ROOT = Path(__file__).resolve().parents[3]

Run: TypeAlias = Callable[[Machine, str], str]
"""Types a command on a machine; see `Site.run`."""


class Kind(ABC):
    """An example program, and the commands that operate it."""

    examples = ROOT / "examples"
    """The folder with the first release."""
    cluster: str
    """The cluster's name."""
    first_batches: tuple[Batch, ...]
    """The requests that give the application its size."""
    missed_batches: tuple[Batch, ...] = (Batch(orders=300, note_bytes=1000),)
    """What is written while a server is away."""

    @abstractmethod
    def server_command(self, machine: Machine) -> str:
        """Return the command that runs the server."""

    @abstractmethod
    def web_command(self, machine: Machine) -> str:
        """Return the command that runs the workers."""

    @abstractmethod
    def variables(self, machine: Machine) -> dict[str, str]:
        """Return the variables of all processes on a machine."""

    @abstractmethod
    def stored_orders(self, machine: Machine, run: Run) -> Orders:
        """Return the orders in this very server's copy, or raise `NotYet`."""

    @abstractmethod
    def expected_summary(self, orders: int, machines: list[Machine]) -> dict[str, object]:
        """Return the summary of a worker that is current."""

    @abstractmethod
    def edit(self, code: Path, release: int) -> str:
        """Add something to the program in this folder. Return a command that uses it."""

    @abstractmethod
    def flood(self, machine: Machine, run: Run) -> str:
        """Write as much as possible for some seconds, and return the counts of the outcomes."""

    def add_command(self, code: Path, release: int) -> str:
        """Like `edit`, but store nothing that the former release could not read."""
        return self.edit(code, release)

    def change_effect(self, code: Path) -> None:  # noqa: B027 - SQLite's servers run no such code
        """Let the program in this folder compute another state from the same orders."""

    def init(self, machine: Machine, run: Run) -> None:
        """Let this machine bootstrap a cluster alone."""
        run(machine, f"quorum init {machine.data}")

    def install(self, machine: Machine, run: Run) -> None:  # noqa: B027 - most need nothing
        """Prepare a new cluster for the first workers."""

    def token_option(self, machine: Machine) -> str:
        """Return the option with which an operator's commands present a token, if they need one."""
        return ""

    def expect_protection(self, machine: Machine) -> None:  # noqa: B027 - most check no tokens
        """Raise `Failure` if a anonymous gets in, and `NotYet` unless the application does."""

    def agentless_command(self, servers: str) -> str:
        """Return the command of a program without an agent, if this kind has agents."""
        return ""

    def misbehave(self, machine: Machine, run: Run, folder: Path) -> None:  # noqa: B027 - optional
        """Run a troublesome program. All machines do so at once, and share the empty folder."""

    def subscribe_during(self, incident: Callable[[], None], machines: list[Machine]) -> None:
        """Cause an incident. If this kind has subscriptions, many must survive it."""
        incident()


def serve_options(machine: Machine) -> str:
    """Return the options that `quorum serve` and `quorum-sqlite serve` have in common."""
    options = f"--data-dir {machine.data} --name {machine}"
    if machine.members:
        members = ",".join(f"{name}={address}" for name, address in machine.members.items())
        options += f" --members {members}"
    if machine.members.get(machine.name) != machine.address:
        options += f" --bind {machine.address}"
    if machine.join:
        options += f" --join {machine.join}"
    return options


def uvicorn_command(machine: Machine, application: str) -> str:
    """Return the command of uvicorn. Without the variable, it kills workers that start slowly."""
    options = f"--host {machine.host} --port {WEB_PORT} --workers {WORKERS} --no-access-log"
    return f"env UVICORN_TIMEOUT_WORKER_HEALTHCHECK=30 uvicorn {application} {options}"


def replace_once(file: Path, old: str, new: str) -> None:
    """Edit a source file."""
    text = file.read_text()
    assert text.count(old) == 1, f"{file} must contain this text exactly once: {old}"
    file.write_text(text.replace(old, new))
