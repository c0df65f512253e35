"""Three servers that sell the seats in a hall: `pysyncobj_before.py`, ported to quorumkit.

Prints:
    ann sells seat 7 to eva: True
    bob sells seat 7 to udo: False
    the books: 1 sold, 99 free
"""

import socket
from contextlib import ExitStack
from tempfile import TemporaryDirectory

from attrs import define, field

from quorum import command
from quorum.batteries import Counter, Lock, hold
from quorum.blocking import Replica, serve


@define
class Hall:
    """The replicated class, which was a `SyncObj`."""

    seats: dict[int, str] = field(factory=dict)

    @command
    def sell(self, seat: int, buyer: str) -> bool:
        """Sell a seat unless it is already taken."""
        if seat in self.seats:
            return False
        self.seats[seat] = buyer
        return True

    def free(self, size: int) -> int:
        """Return the number of free seats."""
        return size - len(self.seats)


@define
class App:
    """All objects that share the log; this replaces the list of consumers."""

    hall: Hall = field(factory=Hall)
    sold: Counter = field(factory=Counter)
    books: Lock = field(factory=Lock)


def close_the_books(app: Replica[App]) -> str:
    """Count the seats while holding a lock."""
    with hold(app.part(lambda app: app.books)):
        sold, free = app.read(lambda app: (app.sold.total, app.hall.free(100)))
        return f"{sold} sold, {free} free"


def free_address() -> str:
    """Return an address whose port is currently free."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return f"127.0.0.1:{listener.getsockname()[1]}"


def main() -> None:
    """Start three servers in one process, sell a seat, and count the seats."""
    members = {name: free_address() for name in ("ann", "bob", "cem")}
    with TemporaryDirectory() as home, ExitStack() as servers:
        ann, bob, cem = [
            servers.enter_context(
                serve(App(), name=name, data_dir=f"{home}/{name}", members=members)
            )
            for name in members
        ]
        print("ann sells seat 7 to eva:", ann.part(lambda app: app.hall).do(Hall.sell, 7, "eva"))
        print("bob sells seat 7 to udo:", bob.part(lambda app: app.hall).do(Hall.sell, 7, "udo"))
        cem.part(lambda app: app.sold).do(Counter.add)
        print("the books:", close_the_books(cem))


if __name__ == "__main__":
    main()
