"""A Django site under gunicorn on replicated SQLite, with 50 MB and commits of 5 MB."""

from __future__ import annotations

import shlex
import sqlite3
from contextlib import closing
from pathlib import Path

from tests.soak.kinds.kind import ROOT, Kind, Run, serve_options
from tests.soak.load import Batch, Orders
from tests.soak.machines import WEB_PORT, WORKERS, Machine
from tests.soak.waiting import Failure

LARGE_COMMIT = Batch(orders=500, note_bytes=10_000)

MIGRATION = """\
from django.db import migrations, models

class Migration(migrations.Migration):
    dependencies = [("shop_site", "{previous}")]
    operations = [
        migrations.AddField("order", "discount_{release}", models.IntegerField(db_default=0))
    ]
"""
"""Django rebuilds the table for this, so the whole database is written in one commit."""

SLOW_WRITER = """\
import os, sqlite3, time

with sqlite3.connect(os.environ["SHOP_DATABASE"], timeout=60) as db:
    db.execute("BEGIN IMMEDIATE")
    db.execute("CREATE TABLE IF NOT EXISTS reports (text)")
    time.sleep(6)
    db.execute("INSERT INTO reports VALUES ('slow')")
"""

MANY_WRITERS = """\
import os, sqlite3, time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

def keep_writing(writer):
    db, outcomes = sqlite3.connect(os.environ["SHOP_DATABASE"], isolation_level=None), Counter()
    while time.monotonic() < deadline:
        try:
            db.execute("CREATE TABLE IF NOT EXISTS carts (writer INTEGER PRIMARY KEY, content)")
            db.execute("REPLACE INTO carts VALUES (?, randomblob(100000))", [writer])
            outcomes["answered"] += 1
        except sqlite3.OperationalError as error:
            outcomes[str(error)] += 1
    return outcomes

deadline = time.monotonic() + 10
with ThreadPoolExecutor(80) as pool:
    outcomes = sum(pool.map(keep_writing, range(80)), Counter())
print(dict(outcomes))
assert outcomes["answered"]
"""


def database_of(machine: Machine) -> Path:
    return machine.folder / "shop.sqlite3"


def _run_python(code: str, machine: Machine, run: Run) -> str:
    program = f"python -c {shlex.quote(code)}"
    return run(machine, f"quorum-sqlite run --database {database_of(machine)} -- {program}")


class Sqlite(Kind):
    """Operates `apps/sqlite/examples/shop_site`."""

    examples = ROOT / "apps" / "sqlite" / "examples"
    cluster = "sqlite"
    first_batches = (LARGE_COMMIT,) * 10
    missed_batches = (*Kind.missed_batches, LARGE_COMMIT)

    def server_command(self, machine: Machine) -> str:
        return f"quorum-sqlite serve {serve_options(machine)} --database {database_of(machine)}"

    def web_command(self, machine: Machine) -> str:
        options = f"--bind {machine.host}:{WEB_PORT} --workers {WORKERS} --preload --timeout 600"
        return f"gunicorn {options} django.core.wsgi:get_wsgi_application()"

    def variables(self, machine: Machine) -> dict[str, str]:
        return {
            "SHOP_DATABASE": str(database_of(machine)),
            "DJANGO_SETTINGS_MODULE": "shop_site.settings",
            "HOME": str(machine.folder),  # gunicorn has its control socket there.
        }

    def install(self, machine: Machine, run: Run) -> None:
        run(machine, "python -m django migrate")

    def misbehave(self, machine: Machine, run: Run, folder: Path) -> None:
        _run_python(SLOW_WRITER, machine, run)

    def flood(self, machine: Machine, run: Run) -> str:
        return _run_python(MANY_WRITERS, machine, run)

    def stored_orders(self, machine: Machine, run: Run) -> Orders:
        file = machine.folder / "export.sqlite3"
        run(machine, f"quorum-sqlite export {database_of(machine)} {file}")
        with closing(sqlite3.connect(file)) as db:
            (verdict,) = db.execute("PRAGMA integrity_check").fetchone()
            if verdict != "ok":
                raise Failure(f"The database of {machine} is damaged: {verdict}. See {file}.")
            orders = dict(db.execute("SELECT key, note FROM shop_site_order"))
        file.unlink()
        return orders

    def expected_summary(self, orders: int, machines: list[Machine]) -> dict[str, object]:
        return {"orders": orders}

    def edit(self, code: Path, release: int) -> str:
        folder = code / "shop_site" / "migrations"
        earlier = sorted(folder.glob("0*.py"))
        migration = MIGRATION.format(previous=earlier[-1].stem, release=release)
        (folder / f"{len(earlier) + 1:04}_discount.py").write_text(migration)
        return "python -m django migrate"
