"""Customers who place orders all the time, and the ledger of what they were told."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from http import HTTPStatus
from secrets import token_hex
from threading import Event, Lock, Thread
from typing import Any, TypeAlias

import httpx
from attrs import frozen

from tests.soak.machines import Machine
from tests.soak.waiting import Failure, NotYet

Orders: TypeAlias = dict[str, str]
"""The note of each order, by its key."""

PAUSE = 0.1
"""Seconds between two orders of one customer."""
REQUEST_SECONDS_MAX = 60.0
HEADERS = {
    "Connection": "close",  # With a new connection for each request, all workers get some.
    "Host": "localhost",  # The Django site accepts no other name.
}


@frozen
class Batch:
    """The size of one request."""

    orders: int
    note_bytes: int


ONE_ORDER = Batch(orders=1, note_bytes=100)


class Ledger:
    """Knows which orders a server must have, and which it may have. All threads share it."""

    def __init__(self) -> None:
        self._lock = Lock()
        self._sent: Orders = {}
        self._acknowledged: set[str] = set()
        self._may_be_lost: set[str] = set()

    def new_orders(self, batch: Batch) -> Orders:
        """Invent orders. Until they are acknowledged, a server may have them or not."""
        orders = {token_hex(16): token_hex(batch.note_bytes // 2) for _ in range(batch.orders)}
        with self._lock:
            self._sent |= orders
        return orders

    def acknowledge(self, orders: Orders) -> None:
        with self._lock:
            self._acknowledged.update(orders)

    def required(self) -> set[str]:
        """Return the keys that no server may lack."""
        with self._lock:
            return self._acknowledged - self._may_be_lost

    def allow_loss(self, *, but_keep: set[str]) -> None:
        """Excuse the orders that were sent so far, as a restore and a recovery do."""
        with self._lock:
            self._may_be_lost = self._sent.keys() - but_keep

    def forbid(self, orders: Orders) -> None:
        """Demand that these orders are gone, as if they had never been sent."""
        with self._lock:
            for key in orders:
                del self._sent[key]
                self._acknowledged.remove(key)

    def audit(self, stored: Orders) -> None:
        """Raise `NotYet` unless a server may have exactly these orders."""
        if missing := self.required() - stored.keys():
            raise NotYet(f"{len(missing)} acknowledged orders are missing, such as {min(missing)}.")
        with self._lock:
            wrong = [key for key, note in stored.items() if self._sent.get(key) != note]
        if wrong:
            raise NotYet(f"{len(wrong)} orders are changed or must not exist, such as {wrong[0]}.")


class Load:
    """One customer for each machine, so that a machine which hangs holds up no other."""

    def __init__(self) -> None:
        self.ledger = Ledger()
        self.successes: Counter[Machine] = Counter()
        self.last_refusal: dict[Machine, str] = {}
        self._failure: Exception | None = None
        self._is_paused = False
        self._has_ended = Event()
        self._customers: list[Thread] = []
        self._http = httpx.Client(headers=HEADERS, timeout=REQUEST_SECONDS_MAX, trust_env=False)

    def add_customer(self, machine: Machine) -> None:
        customer = Thread(target=self._keep_ordering, args=[machine], daemon=True)
        self._customers.append(customer)
        customer.start()

    def close(self) -> None:
        self._has_ended.set()
        for customer in self._customers:
            customer.join()
        self._http.close()

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Begin no order during the block. Those that are under way may still be stored."""
        self._is_paused = True
        try:
            yield
        finally:
            self._is_paused = False

    def check_answers(self) -> None:
        """Fail if a customer has got an answer that no outage explains."""
        if self._failure is not None:
            raise self._failure

    def place(self, machine: Machine, batch: Batch) -> Orders:
        """Send new orders, and return them if they are acknowledged. Else raise `NotYet`."""
        orders = self.ledger.new_orders(batch)
        body = [{"key": key, "note": note} for key, note in orders.items()]
        answer = self._request(machine, "POST", "/orders", body)
        if answer.status_code == HTTPStatus.SERVICE_UNAVAILABLE:
            raise NotYet(f"{machine} refuses orders: {answer.text}")
        if answer.status_code != HTTPStatus.CREATED:
            raise Failure(f"{machine} has answered a new order with {answer}: {answer.text[:300]}")
        self.ledger.acknowledge(orders)
        return orders

    def summary(self, machine: Machine) -> dict[str, Any]:
        """Return the summary of whichever worker accepts the connection."""
        answer = self._request(machine, "GET", "/summary")
        if not answer.is_success:
            raise NotYet(f"{machine} has no summary, but {answer}: {answer.text[:300]}")
        return dict(answer.json())

    def _request(
        self, machine: Machine, method: str, path: str, body: object = None
    ) -> httpx.Response:
        try:
            return self._http.request(method, machine.url + path, json=body)
        except httpx.TransportError as error:
            raise NotYet(f"The web server of {machine} does not answer: {error!r}") from None

    def _keep_ordering(self, machine: Machine) -> None:
        while not self._has_ended.wait(PAUSE):
            if self._is_paused or not machine.web.is_started:
                continue
            try:
                self.place(machine, ONE_ORDER)
                self.successes[machine] += 1
            except NotYet as refusal:
                self.last_refusal[machine] = str(refusal)
            except Exception as error:  # noqa: BLE001 - `check_answers` raises it again
                self._failure = error
                return
