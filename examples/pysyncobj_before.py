"""Three servers that sell the seats in a hall: the PySyncObj program, before porting.

Usage: `pip install pysyncobj`, then run it. `pysyncobj_after.py` is the quorumkit version.

Prints:
    ann sells seat 7 to eva: True
    bob sells seat 7 to udo: False
    the books: 1 sold, 99 free
"""

# mypy: ignore-errors

import socket
import time

try:
    from pysyncobj import SyncObj, SyncObjConf, replicated
    from pysyncobj.batteries import ReplCounter, ReplLockManager
except ModuleNotFoundError:
    raise SystemExit(__doc__) from None


class Hall(SyncObj):
    def __init__(self, address, others, consumers):
        super().__init__(address, others, SyncObjConf(dynamicMembershipChange=True), consumers)
        self.seats = {}

    @replicated
    def sell(self, seat, buyer):
        if seat in self.seats:
            return False
        self.seats[seat] = buyer
        return True

    def free(self, size):
        return size - len(self.seats)


class Server:
    def __init__(self, address, others):
        self.sold = ReplCounter()
        self.locks = ReplLockManager(autoUnlockTime=15, selfID=address)
        self.hall = Hall(address, others, [self.sold, self.locks])

    def close_the_books(self):
        while not self.locks.tryAcquire("books", sync=True):
            time.sleep(0.1)
        try:
            return f"{self.sold.get()} sold, {self.hall.free(100)} free"
        finally:
            self.locks.release("books", sync=True)


def free_address():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return f"127.0.0.1:{listener.getsockname()[1]}"


def main():
    addresses = [free_address() for _ in range(3)]
    ann, bob, cem = [
        Server(address, [other for other in addresses if other != address]) for address in addresses
    ]
    for server in (ann, bob, cem):
        server.hall.waitReady()

    print("ann sells seat 7 to eva:", ann.hall.sell(7, "eva", sync=True))
    print("bob sells seat 7 to udo:", bob.hall.sell(7, "udo", sync=True))
    cem.sold.add(1, sync=True)
    print("the books:", cem.close_the_books())
    for server in (ann, bob, cem):
        server.hall.destroy()


if __name__ == "__main__":
    main()
