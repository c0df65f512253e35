"""A registry whose web workers provide a service, consume it, and keep a row each."""

from __future__ import annotations

from pathlib import Path

from catalog import CatalogError, Consistency
from catalog.blocking import connect_node
from tests.life.kinds.kind import ROOT, Kind, Run, replace_once, uvicorn_command
from tests.life.load import Batch, Orders
from tests.life.machines import SECRET, WORKERS, Machine
from tests.life.waiting import NotYet

NEW_COMMAND = """\
@dataclass(frozen=True)
class Cancel{release}(Command[None]):
    key: str

    def apply(self, db):
        db[ORDERS].delete(self.key)

"""
CALL_OF_NEW_COMMAND = """\
import os
from catalog.blocking import connect_node
from warehouse import Cancel{release}

with connect_node(os.environ["CATALOG_AGENT"]) as registry:
    registry.do(Cancel{release}("no such order"))
"""


class Registry(Kind):
    """Operates `apps/balancer/examples/warehouse.py`."""

    examples = ROOT / "apps" / "balancer" / "examples"
    cluster = "default"
    first_batches = (Batch(orders=500, note_bytes=100),) * 10

    def server_command(self, machine: Machine) -> str:
        seeds = [address for name, address in machine.members.items() if name != machine.name]
        founders = 3 if seeds else 1
        arguments = f"{machine} {machine.address} {machine.data} {founders} {' '.join(seeds)}"
        return f"python warehouse.py {arguments}"

    def init(self, machine: Machine, run: Run) -> None:
        """Do nothing, because `bootstrap_expect` founds a registry."""

    def web_command(self, machine: Machine) -> str:
        return uvicorn_command(machine, "--factory warehouse:registered_app")

    def variables(self, machine: Machine) -> dict[str, str]:
        return {"CATALOG_AGENT": machine.address}

    def stored_orders(self, machine: Machine, run: Run) -> Orders:
        # The other kinds must run without the balancer, which this program imports.
        from apps.balancer.examples import warehouse  # noqa: PLC0415

        try:
            with connect_node(machine.address, secret=SECRET) as registry:
                orders = registry.read(warehouse.Orders(), consistency=Consistency.STALE)
        except CatalogError as error:
            raise NotYet(f"{machine} does not list its orders: {error}") from None
        return {order.key: order.note for order in orders}

    def expected_summary(self, orders: int, machines: list[Machine]) -> dict[str, object]:
        """The subscriptions are current, and so are the kept rows and the balancer's instances."""
        return {
            "orders": orders,
            "workers": WORKERS * len(machines),
            "providers": sorted(machine.host for machine in machines),
        }

    def edit(self, code: Path, release: int) -> str:
        program, place = code / "warehouse.py", "WAREHOUSE = "
        replace_once(program, place, NEW_COMMAND.format(release=release) + place)
        replace_once(program, "[AddOrders, ", f"[AddOrders, Cancel{release}, ")
        (code / "use_release.py").write_text(CALL_OF_NEW_COMMAND.format(release=release))
        return "python use_release.py"

    def change_effect(self, code: Path) -> None:
        replace_once(code / "warehouse.py", "FEE = ", "FEE = 1 + ")
