"""A registry whose web workers provide a service, consume it, and keep a row each."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from uuid import uuid4

import trio

import catalog.blocking
from catalog import Service
from catalog.operator import AccessServer, AgentStatus
from quorum import Denied, ProposalError
from quorum.blocking import connect
from tests.soak.kinds.kind import ROOT, Kind, Run, replace_once, uvicorn_command
from tests.soak.kinds.subscribers import subscribe_during
from tests.soak.load import Batch, Orders
from tests.soak.machines import SECRET, WORKERS, Machine
from tests.soak.waiting import Failure, NotYet

MANAGEMENT_TOKEN, APPLICATION_TOKEN = str(uuid4()), str(uuid4())

NEW_TABLE_AND_COMMAND = """\
    returns_{release}: Table[str, str] = Factory(Table)

    @quorum.command
    def take_back_{release}(self, keys: tuple[str, ...]) -> None:
        for key in keys:
            self.returns_{release}.put(key, "damaged")

"""
CALL_OF_NEW_COMMAND = """\
import os
from catalog.blocking import connect
from warehouse import Warehouse

token = os.environ["MANAGEMENT_TOKEN"]
with connect(os.environ["CATALOG_AGENT"], Warehouse, token=token) as registry:
    registry.do(Warehouse.take_back_{release}, ("an order",))
"""


class Registry(Kind):
    """Operates `apps/balancer/examples/warehouse.py`."""

    examples = ROOT / "apps" / "balancer" / "examples"
    cluster = "default"
    first_batches = (Batch(orders=500, note_bytes=100),) * 10

    def server_command(self, machine: Machine) -> str:
        seeds = [address for name, address in machine.members.items() if name != machine.name]
        initial_voters = 3 if seeds else 1
        arguments = f"{machine} {machine.address} {machine.data} {initial_voters} {' '.join(seeds)}"
        return f"python warehouse.py {arguments}"

    def init(self, machine: Machine, run: Run) -> None:
        """Do nothing, because `bootstrap_expect` bootstraps a registry."""

    def web_command(self, machine: Machine) -> str:
        return uvicorn_command(machine, "--factory warehouse:registered_app")

    def variables(self, machine: Machine) -> dict[str, str]:
        return {
            "CATALOG_AGENT": machine.address,
            "CATALOG_TOKEN": APPLICATION_TOKEN,
            "MANAGEMENT_TOKEN": MANAGEMENT_TOKEN,
        }

    def install(self, machine: Machine, run: Run) -> None:
        run(machine, "python warehouse.py create-token")

    def token_option(self, machine: Machine) -> str:
        file = machine.folder / "management.token"
        file.write_text(MANAGEMENT_TOKEN)
        return f"--token-file {file}"

    def expect_protection(self, machine: Machine) -> None:
        try:
            with catalog.blocking.connect(machine.address, secret=SECRET) as anonymous:
                attempts: dict[str, Callable[[], object]] = {
                    "write a key": partial(anonymous.put, "intruder", b""),
                    "register a service": partial(anonymous.register, Service("intruder")),
                    "inspect the agent": partial(anonymous.call, AgentStatus.inspect),
                    "bootstrap a token": partial(anonymous.call, AccessServer.bootstrap),
                }
                for what, attempt in attempts.items():
                    with suppress(Denied):
                        attempt()
                        raise Failure(f"A caller without a token can {what} at {machine}.")
                anonymous.with_token(APPLICATION_TOKEN).lookup("warehouse")
        except Denied as error:
            raise Failure(f"{machine} denies the application's token: {error}") from None
        except ProposalError as error:
            raise NotYet(f"{machine} does not answer: {error}") from None

    def agentless_command(self, servers: str) -> str:
        return f"python -P {Path(__file__).with_name('agentless.py')} {servers}"

    def flood(self, machine: Machine, run: Run) -> str:
        program = Path(__file__).with_name("flood.py")
        return run(machine, f"python -P {program} registry {machine.address}")

    def subscribe_during(self, incident: Callable[[], None], machines: list[Machine]) -> None:
        trio.run(subscribe_during, incident, machines, MANAGEMENT_TOKEN)

    def stored_orders(self, machine: Machine, run: Run) -> Orders:
        # The other kinds must run without the balancer, which this program imports.
        from apps.balancer.examples import warehouse  # noqa: PLC0415

        try:
            with connect(machine.address, secret=SECRET) as registry:
                orders = registry.with_token(MANAGEMENT_TOKEN).read(warehouse.Warehouse.all_orders)
        except ProposalError as error:
            raise NotYet(f"{machine} does not list its orders: {error}") from None
        return {order.key: order.note for order in orders}

    def expected_summary(self, orders: int, machines: list[Machine]) -> dict[str, object]:
        """The watch is current, and so are the kept rows and the balancer's instances."""
        return {
            "orders": orders,
            "workers": WORKERS * len(machines),
            "providers": sorted(machine.host for machine in machines),
        }

    def edit(self, code: Path, release: int) -> str:
        program, place = code / "warehouse.py", "    def all_orders("
        replace_once(program, place, NEW_TABLE_AND_COMMAND.format(release=release) + place)
        (code / "use_release.py").write_text(CALL_OF_NEW_COMMAND.format(release=release))
        return "python use_release.py"

    def add_command(self, code: Path, release: int) -> str:
        """The call leaves the new table empty."""
        use_release = self.edit(code, release)
        replace_once(code / "use_release.py", '("an order",)', "()")
        return use_release

    def change_effect(self, code: Path) -> None:
        replace_once(code / "warehouse.py", "FEE = ", "FEE = 1 + ")
