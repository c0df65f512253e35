"""The main table of broken rules, by name and in the order of its chapters, and the others."""

from __future__ import annotations

from importlib import import_module

from tests.mutation import (
    access,
    addresses,
    api,
    batches,
    batteries,
    catch_up,
    client,
    confirmation,
    contact,
    edited_code,
    elections,
    embedding,
    forming,
    kept_rows,
    kernel,
    leases,
    membership,
    networks,
    on_disk,
    operation,
    reads,
    recovery,
    registrations,
    releases,
    replicas,
    replication,
    secret,
    sessions,
    simulators,
    storage,
    table_rules,
)
from tests.mutation.rows import ROOT, Row

CHAPTERS = (
    elections,
    recovery,
    replication,
    membership,
    reads,
    leases,
    releases,
    catch_up,
    client,
    confirmation,
    contact,
    secret,
    sessions,
    replicas,
    edited_code,
    storage,
    on_disk,
    operation,
    batteries,
    table_rules,
    embedding,
    batches,
    access,
    addresses,
    registrations,
    kept_rows,
    kernel,
    forming,
    networks,
    api,
    simulators,
)

ROWS: dict[str, Row] = {
    row.name: row for chapter in CHAPTERS for row in vars(chapter).values() if isinstance(row, Row)
}

OTHER_TABLES = ("tests.mutation.gossip", "tests.mutation.records", "tests.mutation.registry")
"""Their rows are run by the tests of their own simulators, as are those of the applications."""


def all_rows() -> dict[str, Row]:
    """Return the rows of every table. Those of the applications need them to be installed."""
    paths = sorted(ROOT.glob("apps/*/tests/**/mutation.py"))
    apps = [".".join(path.relative_to(ROOT).with_suffix("").parts) for path in paths]
    rows = dict(ROWS)
    for module in (*OTHER_TABLES, *apps):
        for name, row in import_module(module).ROWS.items():
            assert rows.setdefault(name, row) is row, f"two rows are named {name}"
    return rows
