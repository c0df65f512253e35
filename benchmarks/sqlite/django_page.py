"""A Django page with 28 queries, and a PostgreSQL server to compare with.

The page shows 25 orders and their customers to a logged-in user. With SQLite, Django opens a
connection per request, which is its default. PostgreSQL uses a persistent loopback connection
without TLS. It has no standby, since reads would not involve one anyway.
"""

from __future__ import annotations

import io
import os
import random
import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import django
from django.conf import settings
from django.contrib.auth import get_user_model
from django.core.handlers.wsgi import WSGIHandler
from django.core.management import call_command
from django.db import connection, connections, models
from django.http import HttpResponse
from django.template import Context, Engine
from django.test import Client
from django.urls import path

from quorumkit import free_ports

ROWS, SHOWN, QUERIES = 20_000, 25, 28
TEMPLATE = "{{ user }}{% for it in orders %}<p>{{ it.id }} {{ it.customer.name }}{% endfor %}"

urlpatterns: list[Any] = []


def pages(database: dict[str, Any], seconds: float) -> float:
    """Return the pages per second. Call it in a new process, because it configures Django."""
    settings.configure(
        DATABASES={"default": database},
        INSTALLED_APPS=[f"django.contrib.{name}" for name in ("auth", "contenttypes", "sessions")],
        MIDDLEWARE=[
            "django.contrib.sessions.middleware.SessionMiddleware",
            "django.contrib.auth.middleware.AuthenticationMiddleware",
        ],
        ROOT_URLCONF=__name__,
        SECRET_KEY=os.urandom(16).hex(),
        DEBUG_PROPAGATE_EXCEPTIONS=True,
    )
    django.setup()
    create_site()
    # While another connection is open, as on a busy site, SQLite keeps its WAL between the pages.
    other = connections.create_connection("default")
    if other.vendor == "sqlite":
        other.cursor().executescript("PRAGMA journal_mode = WAL; PRAGMA user_version = 1")
    client, handler = Client(), WSGIHandler()
    client.force_login(get_user_model().objects.create(username="ann"))
    cookie = f"sessionid={client.cookies['sessionid'].value}"

    def get_page() -> None:
        request = {"REQUEST_METHOD": "GET", "HTTP_COOKIE": cookie, "wsgi.input": io.BytesIO()}
        with closing(handler(request, lambda *_: None)) as response:
            assert response.content.count(b"customer") == SHOWN

    connection.force_debug_cursor = True
    get_page()
    assert len(connection.queries) == QUERIES
    connection.force_debug_cursor = False
    count, began = 0, time.perf_counter()
    while (elapsed := time.perf_counter() - began) < seconds:
        get_page()
        count += 1
    connection.close()
    other.close()
    return count / elapsed


def create_site() -> None:
    """Define the models and the view, and fill the tables."""

    class Customer(models.Model):  # type: ignore[misc]  # Django has no types
        name, notes = models.TextField(), models.TextField()

        class Meta:
            app_label = "shop"

    class Order(models.Model):  # type: ignore[misc]  # Django has no types
        customer = models.ForeignKey(Customer, models.CASCADE)

        class Meta:
            app_label = "shop"

    def view(request: Any) -> Any:
        orders = Order.objects.filter(id__gt=random.randrange(ROWS - SHOWN)).order_by("id")[:SHOWN]
        return HttpResponse(template.render(Context({"user": request.user, "orders": orders})))

    template = Engine().from_string(TEMPLATE)
    urlpatterns.append(path("", view))
    call_command("migrate", verbosity=0)
    with connection.schema_editor() as editor:
        editor.create_model(Customer)
        editor.create_model(Order)
    ids = range(1, ROWS + 1)
    Customer.objects.bulk_create(Customer(it, f"customer {it}", "x" * 380) for it in ids)
    Order.objects.bulk_create(Order(it, random.choice(ids)) for it in ids)
    connection.cursor().execute("ANALYZE")


def find_postgresql() -> Path | None:
    """Return the folder of PostgreSQL's programs, if they and psycopg2 are installed."""
    initdb = shutil.which("initdb") or max(
        Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None
    )
    return Path(initdb).parent if initdb and find_spec("psycopg2") else None


@contextmanager
def postgresql(programs: Path) -> Iterator[dict[str, Any]]:
    """Run a server, and yield Django's settings for it."""
    user = "nobody" if os.getuid() == 0 else None  # PostgreSQL refuses to run as root
    (port,) = free_ports(1)
    with tempfile.TemporaryDirectory() as top:

        def run(program: str, *arguments: str) -> None:
            command = [str(programs / program), "--pgdata=data", *arguments]
            subprocess.run(command, cwd=top, user=user, check=True, stdout=subprocess.DEVNULL)

        if user:
            shutil.chown(top, user)
        run("initdb", "--username=bench", "--auth=trust", "-EUTF8", "--no-locale", "--no-sync")
        run("pg_ctl", "start", "--log=log", f"--options=-p {port} -h 127.0.0.1 -k ''")
        try:
            yield {
                "ENGINE": "django.db.backends.postgresql",
                "NAME": "postgres",
                "USER": "bench",
                "HOST": "127.0.0.1",
                "PORT": port,
                "CONN_MAX_AGE": None,
            }
        finally:
            run("pg_ctl", "stop", "--mode=immediate")
