"""A FastAPI shop on a replicated class, with 50,000 orders, watchers and a job."""

from __future__ import annotations

from pathlib import Path

from examples.busy_shop import Shop
from quorum import ProposalError
from quorum.blocking import connect
from tests.soak.kinds.kind import Kind, Run, replace_once, serve_options, uvicorn_command
from tests.soak.load import Batch, Orders
from tests.soak.machines import SECRET, Machine
from tests.soak.waiting import NotYet

NEW_FIELD_AND_COMMAND = """\
    discount_{release}: int = 0

    @command
    def set_discount_{release}(self, percent: int) -> None:
        self.discount_{release} = percent

"""
CALL_OF_NEW_COMMAND = """\
from busy_shop import Shop
from quorum.blocking import connect

with connect() as shop:
    shop.do(Shop.set_discount_{release}, 10)
"""


class ReplicatedClass(Kind):
    """Operates `examples/busy_shop.py`."""

    cluster = "shop"
    first_batches = (Batch(orders=2000, note_bytes=20),) * 25

    def server_command(self, machine: Machine) -> str:
        """Two servers start busy workers, so each majority has one of them."""
        worker = f"python -P {Path(__file__).with_name('busy_worker.py')}"
        server = f"quorum serve busy_shop:Shop {serve_options(machine)}"
        return server if machine.name == "n3" else f"{server} -- {worker}"

    def web_command(self, machine: Machine) -> str:
        return uvicorn_command(machine, "busy_shop:app")

    def variables(self, machine: Machine) -> dict[str, str]:
        servers = machine.members | {machine.name: machine.address}
        return {"QUORUM_SERVERS": ",".join(servers.values())}

    def misbehave(self, machine: Machine, run: Run, folder: Path) -> None:
        program = Path(__file__).with_name("bad_jobs.py")
        run(machine, f"python -P {program} {machine} {machine.address} {folder}")
        run(machine, f"python -P {program.with_name('customers.py')} {machine.address}")

    def flood(self, machine: Machine, run: Run) -> str:
        program = Path(__file__).with_name("flood.py")
        return run(machine, f"python -P {program} class {machine.address}")

    def stored_orders(self, machine: Machine, run: Run) -> Orders:
        try:
            with connect(machine.address, secret=SECRET) as shop:
                return {order.key: order.note for order in shop.read(Shop.listing)}
        except ProposalError as error:
            raise NotYet(f"{machine} does not list its orders: {error}") from None

    def expected_summary(self, orders: int, machines: list[Machine]) -> dict[str, object]:
        """The watcher has seen the last order, and the job has run since then."""
        return {"orders": orders, "invoiced": orders}

    def edit(self, code: Path, release: int) -> str:
        place = "    def summary("
        addition = NEW_FIELD_AND_COMMAND.format(release=release)
        replace_once(code / "busy_shop.py", place, addition + place)
        (code / "use_release.py").write_text(CALL_OF_NEW_COMMAND.format(release=release))
        return "python use_release.py"

    def add_command(self, code: Path, release: int) -> str:
        """The call leaves the new field at its default."""
        use_release = self.edit(code, release)
        replace_once(code / "use_release.py", ", 10)", ", 0)")
        return use_release

    def change_effect(self, code: Path) -> None:
        replace_once(code / "busy_shop.py", "FEE = ", "FEE = 1 + ")
