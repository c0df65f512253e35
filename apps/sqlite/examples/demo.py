"""A Django site on three machines survives a migration and the loss of its leader, under load.

    pip install . apps/sqlite django gunicorn
    python apps/sqlite/examples/demo.py [--stay]

Each "machine" is a database server and a gunicorn with two workers, on this computer. With --stay
the site keeps running at the end, so that you can look at its admin pages.
"""

from __future__ import annotations

import os
import re
import signal
import sqlite3
import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from http.client import HTTPException
from pathlib import Path
from random import choice
from tempfile import TemporaryDirectory
from threading import Event
from urllib.parse import urlencode
from urllib.request import HTTPCookieProcessor, ProxyHandler, build_opener
from uuid import uuid4

import quorum_sqlite  # noqa: F401 - for the check at the end
from quorum import blocking
from quorumkit import free_ports

NAMES = ("ann", "bob", "cem")
PATIENCE = 180


def wait_until(condition: Callable[[], object]) -> None:
    """Return once a condition holds."""
    deadline = time.monotonic() + PATIENCE
    while not condition():
        if time.monotonic() > deadline:
            raise SystemExit("The demo makes no progress.")
        time.sleep(0.1)


class Machine:
    """A database server and a web server."""

    def __init__(self, name: str, top: str) -> None:
        self.name, self.directory = name, Path(top, name)
        self.database = Path(top, f"{name}.sqlite3")
        self.address, self.web = (f"127.0.0.1:{port}" for port in free_ports(2))
        self.processes: list[subprocess.Popen[bytes]] = []

    def start(self, *words: str) -> subprocess.Popen[bytes]:
        """Run a Python module on this machine."""
        variables = {
            "SHOP_DATABASE": str(self.database),
            "DJANGO_SETTINGS_MODULE": "shop_site.settings",
            "DJANGO_SUPERUSER_PASSWORD": "admin",
        }
        command, folder = [sys.executable, "-m", *words], Path(__file__).parent
        self.processes.append(
            subprocess.Popen(command, cwd=folder, env=os.environ | variables, process_group=0)
        )
        return self.processes[-1]

    def start_database(self, members: str) -> None:
        """Start the server."""
        options = f"--name={self.name}", f"--data-dir={self.directory}", f"--members={members}"
        self.start(
            "quorum_sqlite", "serve", *options, f"--database={self.database}", "--log-level=WARNING"
        )

    def start_site(self) -> None:
        """Start gunicorn."""
        options = f"--bind={self.web}", "--workers=2", "--preload", "--log-level=warning"
        self.start("gunicorn", *options, "django.core.wsgi:get_wsgi_application()")

    def manage(self, line: str) -> None:
        """Do what `manage.py` does."""
        if self.start("django", *line.split(), "--verbosity=0").wait():
            raise SystemExit(f"`{line}` has failed.")

    def kill(self) -> None:
        """Kill all processes at once."""
        for process in self.processes:
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGKILL)
                process.wait()

    def orders(self) -> list[str]:
        """Return the keys in this machine's database."""
        with closing(sqlite3.connect(self.database, timeout=PATIENCE)) as db:
            return sorted(key for (key,) in db.execute("SELECT key FROM shop_site_order"))


def place_orders(machines: list[Machine], confirmed: list[str], stop: Event) -> None:
    """Send each order to any machine until one confirms it, as a load balancer would."""
    web, key = build_opener(ProxyHandler({})), uuid4()
    has_sent = False
    while has_sent or not stop.wait(0.02):
        has_sent = True
        try:
            web.open(f"http://{choice(machines).web}/orders/{key}", b"", PATIENCE).close()
        except (OSError, HTTPException):
            if all(
                process.poll() is not None for machine in machines for process in machine.processes
            ):
                return
            time.sleep(0.1)
        else:
            confirmed.append(key.hex)
            key, has_sent = uuid4(), False


def visit_admin(first: Machine, second: Machine) -> str:
    """Log in at one machine, and return how many orders the admin page of another lists."""
    web, login = (
        build_opener(ProxyHandler({}), HTTPCookieProcessor()),
        f"http://{first.web}/admin/login/?next=/admin/",
    )
    (token,) = re.findall(r'csrfmiddlewaretoken" value="(\w+)', web.open(login).read().decode())
    form = {"username": "admin", "password": "admin", "csrfmiddlewaretoken": token}
    web.open(login, urlencode(form).encode()).close()
    page = web.open(f"http://{second.web}/admin/shop_site/order/").read().decode()
    return str(re.findall(r"(\d+) orders", page)[0])


def tell_story(machines: list[Machine], members: str, confirmed: list[str]) -> None:
    """Migrate, kill the leader and restart it, while customers place orders."""

    def after_more_orders(text: str) -> None:
        goal = len(confirmed) + 50
        wait_until(lambda: len(confirmed) >= goal)
        print(f"{len(confirmed):5} orders: {text}", flush=True)

    after_more_orders("bob runs a migration that rebuilds the table.")
    machines[1].manage("migrate")
    with blocking.connect(members, timeout=PATIENCE) as client:
        name = client.status().leader
    leader = next((machine for machine in machines if machine.name == name), machines[0])
    after_more_orders(f"all processes of the leader, {leader.name}, are killed.")
    leader.kill()
    after_more_orders("the other two go on.")
    first, second = (machine for machine in machines if machine is not leader)
    shown = visit_admin(first, second)
    print(f"       Logged in at {first.name}, the admin sees {shown} orders at {second.name}.")
    leader.start_database(members)
    leader.start_site()
    after_more_orders(f"{leader.name} has been started again.")


def main() -> None:
    """Run the demo. Its exit status is 0 only if each machine has exactly the confirmed orders."""
    with TemporaryDirectory() as top, ThreadPoolExecutor() as pool, ExitStack() as stack:
        machines = [Machine(name, top) for name in NAMES]
        members = ",".join(f"{machine.name}={machine.address}" for machine in machines)
        print("Three machines start, and ann creates the tables.", flush=True)
        for machine in machines:
            stack.callback(machine.kill)
            machine.start_database(members)
        wait_until(lambda: len(list(Path(top).glob("*/state/*.socket"))) == len(machines))
        for app in ("admin", "auth", "sessions", "shop_site 0001"):
            machines[0].manage(f"migrate {app}")
        machines[0].manage("createsuperuser --no-input --username=admin --email=a@example.org")
        for machine in machines:
            machine.start_site()

        confirmed: list[str] = []
        stack.callback((stop := Event()).set)
        customers = [pool.submit(place_orders, machines, confirmed, stop) for _ in range(4)]
        tell_story(machines, members, confirmed)
        stop.set()
        for customer in customers:
            customer.result()

        if any(machine.orders() != sorted(confirmed) for machine in machines):
            raise SystemExit("A machine does not have exactly the confirmed orders.")
        print(f"Each machine has each of the {len(confirmed)} confirmed orders exactly once.")
        if "--stay" in sys.argv:
            print(
                f"Log in at http://{machines[0].web}/admin/ as admin/admin. Ctrl-C ends the demo."
            )
            with suppress(KeyboardInterrupt):
                Event().wait()


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the machines stop too
    main()
