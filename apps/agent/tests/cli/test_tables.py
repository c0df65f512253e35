"""`catalog table` and `catalog top`, for a registry whose classes the command does not have."""

from __future__ import annotations

import json
import subprocess
import sys
from contextlib import asynccontextmanager
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import partial
from uuid import uuid4

import pytest
import trio
from attrs import Factory, define, evolve

import quorum
from catalog import AccessConfig, AgentConfig, BaseRegistry, Caller, open_catalog
from catalog._registry.access.part import Tokens
from catalog._registry.access.values import Policy, Token
from catalog_agent.cli import main
from catalog_agent.cli.tables import _rows
from catalog_agent.table_rows import for_json
from quorum.batteries import Table

ROOT = "root"
DENY = AccessConfig(enabled=True, default_policy="deny", initial_management=ROOT)
LIMIT_SECONDS = 120
LISTED = ["models", "Serving", "2", "name,team,digest,since,tags"]


@dataclass(frozen=True)
class Model:
    name: str
    team: str
    digest: bytes = b"\xff"
    since: datetime = datetime(2026, 1, 2, tzinfo=UTC)
    tags: frozenset[str] = frozenset({"b", "a"})

    def visible_to(self, caller: Caller) -> Model | None:
        return self if caller.may_read("serving", self.team) else None


@define
class Serving(BaseRegistry):
    models: Table[str, Model] = Factory(Table)

    @quorum.command
    def put(self, model: Model) -> None:
        self.models.put(model.name, model)

    @quorum.command
    def remove(self, name: str) -> None:
        self.models.pop(name)


@asynccontextmanager
async def open_registry(*, protected=False):
    config = AgentConfig.dev(name="n1", bind="127.0.0.1:0")
    with trio.fail_after(LIMIT_SECONDS):
        async with open_catalog(
            evolve(config, acl=DENY) if protected else config, Serving()
        ) as node:
            for model in (Model("ant", "red"), Model("bee\x1b[2J", "blue")):
                await node.with_token(ROOT * protected).do(Serving.put, model)
            yield node


@pytest.fixture
def run(capsys):
    async def run(node, *arguments):
        status = await trio.to_thread.run_sync(main, [*arguments, "--agent", node.address])
        return status, *capsys.readouterr()

    return run


async def test_tables_and_their_rows_are_listed(run):
    """Bytes are shown in Base64, and no value can control the terminal."""
    async with open_registry() as node:
        _, tables, _ = await run(node, "table")
        _, rows, _ = await run(node, "table", "models")
        _, red, _ = await run(node, "table", "models", "--where", "team=red", "--json")

    assert [line.split() for line in tables.splitlines()[1:]] == [LISTED]
    assert [line.split()[0] for line in rows.splitlines()] == ["NAME", "ant", "bee?[2J"]
    (row,) = json.loads(red)
    assert (row["name"], row["digest"], sorted(row["tags"])) == ("ant", "/w==", ["a", "b"])
    assert row["since"] == Model("", "").since.timestamp()


def test_numbers_that_json_lacks_become_strings():
    """A strict parser would refuse the whole output for one `Infinity`."""
    assert ["inf", "nan", 1.5] == for_json([float("inf"), float("nan"), 1.5])


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        (["modls"], "the servers have no table 'modls'"),
        (["models", "--where", "size=1"], "has no field 'size'"),
        (["models", "--where", "red"], "must be FIELD=VALUE"),
        (["--watch"], "which table?"),
    ],
)
async def test_a_mistake_is_explained(run, arguments, text):
    """Nothing is printed as a result."""
    async with open_registry() as node:
        status, out, errors = await run(node, "table", *arguments)

    assert status != 0
    assert not out
    assert text in errors


@pytest.mark.long
async def test_a_table_that_is_too_large_is_shown_in_pages(run):
    """The error says how."""
    async with open_registry() as node:
        for number in range(34):
            await node.do(Serving.put, Model(str(number), "large", bytes(500_000)))
        status, _, errors = await run(node, "table", "models")
        _, rows, _ = await run(node, "table", "models", "--where", "team=red")

    assert status != 0
    assert "too large for one answer: select fewer with --where" in errors
    assert "ant" in rows


async def test_top_shows_the_servers_and_the_tables(run):
    """This registry has no services and no history."""
    async with open_registry() as node:
        status, out, _ = await run(node, "top")
        _, as_json, _ = await run(node, "top", "--json")

    assert status == 0
    assert "leader n1" in out
    assert LISTED in [line.split() for line in out.splitlines()]
    assert json.loads(as_json)["tables"][0]["rows"] == 2


async def test_a_token_sees_and_counts_only_the_rows_that_it_may_read(run, monkeypatch):
    """Without the permission for the feature, not even the name of the table is shown."""
    rules = {"feature": {"serving": {"policy": "read"}, "serving/blue": {"policy": "deny"}}}
    policy = Policy(str(uuid4()), "red", json.dumps(rules))
    token = Token(str(uuid4()), str(uuid4()), policies=[policy.id])
    async with open_registry(protected=True) as node:
        await node.with_token(ROOT).do(Tokens.set_policy, policy)
        await node.with_token(ROOT).do(Tokens.set_token, token)

        assert "no table 'models' that you may read" in (await run(node, "table", "models"))[2]
        for name in ("table", "top"):
            status, out, _ = await run(node, name)
            assert (status, "models" in out) == (0, False)

        monkeypatch.setenv("CATALOG_TOKEN", token.secret)
        rows = json.loads((await run(node, "table", "models", "--json"))[1])
        tables = json.loads((await run(node, "table", "--json"))[1])
        assert [row["name"] for row in rows] == ["ant"]
        assert [(table["name"], table["rows"]) for table in tables] == [("models", 1)]
        assert "that you may read" in (await run(node, "table", "tokens.token_rows"))[2]


@pytest.mark.long
async def test_a_watch_shows_the_rows_and_then_each_change():
    """It ends after the number of changes that was asked for."""
    async with open_registry() as node, trio.open_nursery() as nursery:
        line = [sys.executable, "-m", "catalog_agent", "table", "models", "--changes", "3"]
        line += ["--where", "team=red", "--agent", node.address]
        process = await nursery.start(partial(trio.run_process, line, stdout=subprocess.PIPE))
        out, lines = b"", 2
        for command, argument in (
            (Serving.put, Model("cat", "red")),
            (Serving.put, Model("cat", "red", b"")),
            (Serving.remove, "ant"),
        ):
            while out.count(b"\n") < lines:  # quick changes would be shown as one
                out += await process.stdout.receive_some()
            await node.do(command, argument)
            lines += 1
        out += b"".join([part async for part in process.stdout])

    _, first, *changes = (line.split() for line in out.decode().splitlines())
    assert first[0] == "ant"
    assert [change[1:3] for change in changes] == [
        ["added", "name=cat"],
        ["updated", "name=cat"],
        ["removed", "name=ant"],
    ]


def test_the_keys_of_a_row_cannot_control_the_terminal():
    """A row can be a dict, whose keys come from users as its values do."""
    assert ["a?b?[2J"] == _rows([{"a\nb\x1b[2J": 1}]).header
