"""The short blocks that are marked as excerpts work with the objects that their pages describe."""

from __future__ import annotations

import ast
import asyncio
import re
from functools import partial
from inspect import iscoroutine
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
import trio

import catalog
import rumor
from catalog import parts
from catalog._registry.access.rules import parse_rules
from rumor.testing import MemoryNetwork

DOCS = Path(__file__).resolve().parents[2] / "docs"
TEXT = (DOCS / "registries" / "gossip.md").read_text() + (
    DOCS / "tutorials" / "registry.md"
).read_text()
EXCERPTS = dict(re.findall(r"<!-- excerpt: (\w+) -->\n```python\n(.*?)```", TEXT, re.DOTALL))
# The gossip runs under trio here, for its virtual time. Only asyncio has to await this call.
EXCERPTS["records"] = EXCERPTS["records"].replace("await bob.records", "bob.records")
PUBLIC = {
    name: getattr(module, name) for module in (parts, rumor, catalog) for name in module.__all__
}


async def run(excerpt: str, variables: dict[str, Any]) -> None:
    """Run a block with these variables, to which the public names and its own are added."""
    variables |= PUBLIC | variables
    code = compile(EXCERPTS[excerpt], excerpt, "exec", flags=ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
    if iscoroutine(result := eval(code, variables)):
        await result


def open_registry():
    """Return a registry of one server, for asyncio."""
    return catalog.aio.open_catalog(catalog.AgentConfig.dev(name="ann", bind="127.0.0.1:0"))


@pytest.fixture
async def members(autojump_clock):
    """Yield two gossip agents that know each other, by their names."""
    port = MemoryNetwork().open_port
    async with (
        rumor.open_agent("ann", open_port=port) as ann,
        rumor.open_agent("bob", open_port=port, join=[ann.address], meta={"role": "db"}) as bob,
    ):
        yield {"ann": ann, "bob": bob}


async def test_gossip_delivers_records_and_events(members, autojump_clock):
    """Both blocks end in a loop over events, which has seen the user event last."""
    with trio.move_on_after(2):
        await run("records", members)
    with trio.move_on_after(2):
        await run("events", members)

    assert (b"v2", {}) == (members["event"].payload, members["bob"].records("shard/"))


async def test_a_query_is_answered(members, nursery, autojump_clock, capsys):
    """The block has both sides. Its first run listens after its own query, and answers the next."""
    nursery.start_soon(run, "query", members)
    await trio.sleep(5)
    with trio.move_on_after(5):
        await run("query", members)

    assert "bob b'0.7'\n" == capsys.readouterr().out


async def test_an_agent_opens_with_a_keyring():
    """The block is given a network in memory."""
    opener = partial(rumor.open_agent, open_port=MemoryNetwork().open_port)

    await run("keyring", {"key": bytes(16), "open_agent": opener})


@pytest.mark.long
def test_a_service_is_registered_found_and_drained():
    """The three blocks follow each other; the subscription ends with its first line."""

    class Printed(Exception):
        pass

    async def main():
        async with open_registry() as registry:
            names = {"registry": registry, "print": Mock(side_effect=Printed)}

            async def serve_requests():
                with pytest.raises(Printed):
                    await run("finding", names)
                await run("maintenance", names)

            await run("registering", names | {"serve_requests": serve_requests})

    asyncio.run(main())


def test_keys_and_locks_work():
    """The lock's block writes with a fencing token."""
    storage = AsyncMock()
    names: dict[str, Any] = {"storage": storage, "data": b""}

    async def main():
        async with open_registry() as names["registry"]:
            for excerpt in ("transaction", "locks"):
                await run(excerpt, names)
            return (await names["registry"].get("config/version")).value

    assert b"2" == asyncio.run(main())
    storage.write.assert_awaited_once_with(b"", fence=names["held"].token.lock_index)


def test_the_policy_of_the_guide_can_be_parsed():
    """It has five rules, and comments."""
    (rules,) = re.findall(
        r"(?s)```text\n(service .*?)```", (DOCS / "registries" / "access-control.md").read_text()
    )
    assert 5 == len(parse_rules(rules))
