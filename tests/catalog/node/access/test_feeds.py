"""A subscription to a table of the standard registry reveals no more than its queries do."""

from __future__ import annotations

import json
from contextlib import suppress
from functools import partial
from uuid import uuid4

from attrs import evolve

from catalog import STANDARD, AccessConfig, PermissionDenied
from catalog.extend import Write
from catalog.features.acl import ChangeAccess, Policy, SetPolicy, SetToken, Token
from catalog.registry.access.rules import NAMED
from catalog.testing import open_cluster
from catalog.watch.requests import Watch
from tests.catalog.features.acl.cases import DATA, STEPS


async def test_the_permission_for_all_features_opens_no_standard_table(autojump_clock):
    """Their rows have Consul's permissions, also under `default_policy = "allow"`."""
    settings = AccessConfig(enabled=True, default_policy="allow", initial_management="root")
    rules = {f"{one}_prefix": {"": {"policy": "deny"}} for one in NAMED if one != "feature"}
    policy = Policy(str(uuid4()), "nothing", json.dumps({**rules, "operator": "deny"}))
    token = Token(str(uuid4()), "limited", policies=["nothing"])
    configure = partial(evolve, acl=settings)
    async with open_cluster(*STANDARD, servers=1, clients=0, configure=configure) as cluster:
        node = cluster.nodes["s1"]
        for change in (SetPolicy(policy), SetToken(token)):
            assert (await node.ask(ChangeAccess(change, acl_token="root"))).ok
        for command in (*DATA, *STEPS["operator:write"]):
            assert (await node.ask(Write(command, acl_token="root"))).ok

        async def tables_with_rows(secret: str) -> set[str]:
            found = set()
            for name, table in node.server.db.tables.items():
                with suppress(PermissionDenied, ValueError):  # some tables have no feed
                    if (await node.ask(Watch(name, acl_token=secret))).delta.rows(table.row):
                        found.add(name)
            return found

        assert await tables_with_rows("root") >= {"acl-tokens", "autopilot", "keys", "sessions"}
        assert await tables_with_rows("limited") == set()
