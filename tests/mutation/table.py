"""The main table of broken rules, by name and in the order of its modules, and the others."""

from __future__ import annotations

from importlib import import_module

from tests.mutation import (
    access,
    addresses,
    admission,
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
    leases,
    membership,
    networks,
    offers,
    on_disk,
    operation,
    reads,
    recovery,
    registrations,
    releases,
    replicas,
    replication,
    rollouts,
    saved_lists,
    scheduler,
    secret,
    security,
    sessions,
    simulators,
    storage,
    table_rules,
    twins,
    watches,
)
from tests.mutation.framework import ROOT, Mutation

MODULES = (
    elections,
    recovery,
    replication,
    membership,
    reads,
    leases,
    releases,
    catch_up,
    client,
    watches,
    confirmation,
    contact,
    scheduler,
    secret,
    security,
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
    admission,
    forming,
    networks,
    offers,
    api,
    rollouts,
    saved_lists,
    simulators,
    twins,
)

MUTATIONS: dict[str, Mutation] = {
    mutation.name: mutation
    for module in MODULES
    for mutation in vars(module).values()
    if isinstance(mutation, Mutation)
}

OTHER_TABLES = ("tests.mutation.gossip", "tests.mutation.records", "tests.mutation.registry")
"""Their mutations are run by their own simulators' tests, as are those of the applications."""


def all_mutations() -> dict[str, Mutation]:
    """Return the mutations of every table. Those of the applications need them to be installed."""
    paths = sorted(ROOT.glob("apps/*/tests/**/mutations.py"))
    apps = [".".join(path.relative_to(ROOT).with_suffix("").parts) for path in paths]
    mutations = dict(MUTATIONS)
    for module in (*OTHER_TABLES, *apps):
        for name, mutation in import_module(module).MUTATIONS.items():
            assert mutations.setdefault(name, mutation) is mutation, (
                f"two mutations are named {name}"
            )
    return mutations
