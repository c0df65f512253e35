"""Random tokens send every request by the server port; a simple model judges them.

A request is denied exactly if the model says so. Denied requests change nothing, and no response
has data that the model hides. `ACCESS_TOKENS=100 pytest ...` tries more tokens.
"""

from __future__ import annotations

import base64
import json
import os
from collections.abc import Iterator
from random import Random
from typing import Any, ClassVar
from uuid import uuid4

import pytest
from attrs import asdict, define, evolve

from catalog import AccessConfig, Agent, Catalog, CatalogError, PermissionDenied, connect
from catalog.cluster.operator import GetAutopilotConfig
from catalog.features.acl.requests import (
    Bootstrap,
    ChangeAccess,
    Policies,
    Roles,
    Tokens,
)
from catalog.features.acl.tables import SetPolicy, SetRole, SetToken
from catalog.registry.access.values import AccessRole, Identity, Policy, Token
from catalog.features.kv.queries import Items
from catalog.node.local.registrar import Registrar
from catalog.features.local.requests import Hold, LocalChecks, LocalServices
from catalog.features.services.commands import DeregisterNode
from catalog.features.services.queries import GetNode
from catalog.features.sessions.table import Sessions
from catalog.store.query import Reply
from catalog.registry.transactions import Batch, Transaction
from catalog.store.write import Write
from catalog.store.write_groups import Writes
from catalog.watch.requests import WatchMany
from quorum.machine.session_requests import command_request
from tests.catalog.conftest import Agents
from tests.catalog.features.acl import cases
from tests.catalog.standard import REQUESTS
from tests.catalog.stores import COMMANDS

TOKENS = int(os.environ.get("ACCESS_TOKENS", "2"))
LEVELS = ("deny", "write", "read")
"""The access levels, ordered by their precedence among rules for the same name."""


@define
class Model:
    """The permissions of a token, by a plain search of its rules."""

    rules: list[tuple[str, str, bool, str]]
    """Resource, name, whether the name is a prefix, and level."""
    default: str
    exists: bool = True

    def permits(self, needs: str) -> bool:
        """See `cases` for the notation."""
        if needs == cases.OPEN or not self.exists:
            return needs == cases.OPEN
        return all(any(self.has(*x.split(":")) for x in one.split("|")) for one in needs.split())

    def has(self, resource: str, access: str, name: str = "") -> bool:
        if name.endswith("*"):  # try one name for each rule that can apply, and one for none
            below = [name[:-1], *(one[1] for one in self.rules if one[1].startswith(name[:-1]))]
            return all(self.has(resource, access, one + end) for one in below for end in ("", "~"))
        matching = [
            (prefix, -len(label), LEVELS.index(level))
            for kind, label, prefix, level in self.rules
            if kind == resource and (name.startswith(label) if prefix else name == label)
        ]
        if not matching:
            return self.default == "allow" and resource != "acl"
        return LEVELS[min(matching)[2]] in ("write", access)


async def random_token(root: Catalog, model: Model, random: Random) -> str:
    """Create a token with a policy, a role and one for another data centre; fill in the model."""
    policies = []
    for datacenters in ([], ["dc1"], ["dc2"]):
        table: dict[str, Any] = {}
        for resource in (*cases.NAMES, "key", "service", "node", "acl", "operator", "keyring"):
            name, level = random.choice(cases.NAMES.get(resource, [""])), random.choice(LEVELS)
            prefix = bool(name) and random.random() < 0.6
            name = name[: random.choice((0, 2, 4, 6))] if prefix else name
            word = resource + "_prefix" * prefix
            if random.random() < 0.3 or name in table.get(word, ()):
                continue
            named = {**table.get(word, {}), name: {"policy": level}}
            table[word] = named if resource in cases.NAMES else level
            if datacenters != ["dc2"]:
                model.rules.append((resource, name, prefix, level))
        policies.append(Policy(str(uuid4()), uuid4().hex, json.dumps(table), "", datacenters))
    identities = []
    for kind in ("service", "node"):
        if random.random() < 0.25:
            identities.append(Identity(kind, name := random.choice(cases.NAMES[kind])))
            readable = ("service", "node") if kind == "service" else ("service",)
            model.rules += [
                (kind, name, False, "write"),
                *((x, "", True, "read") for x in readable),
            ]
    role = AccessRole(str(uuid4()), uuid4().hex, "", [one.id for one in policies[1:]], identities)
    token = Token(str(uuid4()), str(uuid4()), policies=[policies[0].id], roles=[role.id])
    commands: list[Any] = [*map(SetPolicy, policies), SetRole(role), SetToken(token)]
    for command in commands:
        assert (await root.ask(ChangeAccess(command))).ok
    return token.secret


def cases_of(table: Any) -> Iterator[tuple[Any, str]]:
    """Yield each request of a module like `cases`, with the permissions that it needs."""
    for needs, steps in table.STEPS.items():
        for step in steps:
            yield Write(Transaction([step])), needs
            if not step.reads_only:
                yield Write(step), needs
    yield from ((one, needs) for needs, some in table.REQUESTS.items() for one in some)


def groups_of(table: Any) -> Iterator[tuple[Writes, str]]:
    """Yield a group with one command for each set of permissions. Its session does not exist."""
    for needs, steps in table.STEPS.items():
        for step in [one for one in steps if not one.reads_only][:1]:
            yield Writes((Write(step).entry,), (command_request(1, 1, 1, b""),)), needs


@define
class World:
    """A server with the data of `cases`, and a client of its port."""

    CASES: ClassVar = [*cases_of(cases), *groups_of(cases)]
    DATA: ClassVar = cases.DATA
    MARKS: ClassVar = cases.MARKS
    DISRUPTIVE: ClassVar[tuple[str, ...]] = cases.DISRUPTIVE
    UNREPEATABLE: ClassVar[tuple[str, ...]] = cases.UNREPEATABLE

    agent: Agent
    port: Catalog

    async def fill(self) -> None:
        root = self.agent.with_token("root")
        await root.ask(Write(Batch([DeregisterNode("node-x"), *self.DATA])))
        await root.register(cases.LOCAL)

    async def state(self) -> list[object]:
        root = self.agent.with_token("root")
        await self.agent.node.part(Registrar).anti_entropy.flush()
        reads: list[Any] = [Items(), GetNode("node-x"), Sessions(), Tokens()]
        reads += [Policies(), Roles(), GetAutopilotConfig(), LocalChecks(), LocalServices()]
        return [getattr(found := await root.ask(one), "value", found) for one in reads]

    async def send(self, case: Any, secret: str) -> tuple[bool, str]:
        """Return whether a request was denied, and the response."""
        if isinstance(case, WatchMany):  # a server refuses the same poll twice
            case = evolve(case, id=uuid4().hex)
        try:
            found = await self.port.ask(evolve(case, acl_token=secret))
        except (CatalogError, ValueError) as error:
            return isinstance(error, PermissionDenied), str(error)
        text = repr(asdict(Reply(found, 0)))  # `repr` alone leaves out secrets
        return "Permission denied" in text, text

    async def judge(self, model: Model, secret: str) -> list[str]:
        """Return the differences from the model."""
        await self.fill()
        found, before = [], await self.state()
        for permitted in (False, True):
            for case, needs in self.CASES:
                name = str(case)
                expected = model.permits(needs) and not name.startswith(self.UNREPEATABLE)
                if expected != permitted or (permitted and name.startswith(self.DISRUPTIVE)):
                    continue
                denied, text = await self.send(case, secret)
                if denied == permitted:
                    found.append(f"{name} needs {needs!r}, permitted: {permitted}: {text[:200]}")
                # As in Consul, a denial names the missing permission.
                found += leaks(self.MARKS, model, name + needs * denied, text)
                if permitted and ":write:" in needs:
                    await self.fill()
            if not permitted and before != await self.state():
                found.append("a denied request has changed something")
        return found

    async def judge_tokens(self, default: str) -> None:
        """Try the anonymous token or an unknown one, and random tokens."""
        secret = "" if default == "deny" else "unknown"
        found = await self.judge(Model([], default, exists=not secret), secret)
        assert not found, "\n".join(found)
        for seed in range(TOKENS):
            model, root = Model([], default), self.agent.with_token("root")
            secret = await random_token(root, model, Random(f"{default} {seed}"))
            found = await self.judge(model, secret)
            assert not found, "\n".join([f"seed {seed}: {model}", *found])


def leaks(marks: dict[str, str], model: Model, request: str, response: str) -> Iterator[str]:
    has_rules = request.startswith(("ResolveToken", "Policies", "Roles", "GET acl/"))
    for mark, needs in marks.items():
        if has_rules and needs != "acl:write":
            continue  # rules contain names
        shown = mark in response or base64.b64encode(mark.encode()).decode() in response
        if shown and mark not in request and not model.permits(needs):
            yield f"{request} shows {mark} without {needs!r}"


async def start(agents: Agents, default: str) -> Agent:
    """Start a server with this default policy, and with what the cases expect to find."""
    acl = AccessConfig(enabled=True, default_policy=default, agent="root", gossip_services=["*"])
    agent = await agents.start(
        "n1", server=True, bootstrap_expect=1, acl=acl, bind_wan="127.0.0.1:0"
    )
    root = agent.with_token((await agent.ask(Bootstrap("root"))).secret)
    await root.register(evolve(cases.LOCAL, id="by-gossip", checks=(), replication="gossip"))
    await root.ask(ChangeAccess(SetPolicy(Policy(cases.OTHER, "kept"))))
    await root.ask(ChangeAccess(SetRole(AccessRole(cases.OTHER, "kept"))))
    return agent


@pytest.mark.long
@pytest.mark.parametrize("default", ["deny", "allow"])
async def test_all_requests_agree_with_the_model(agents, default):
    """The test uses the anonymous token, an unknown token and random tokens."""
    agent = await start(agents, default)
    async with connect(agent.address) as port:
        await World(agent, port).judge_tokens(default)


def test_there_is_a_case_for_each_request_and_command():
    """A new one must be added to `cases`."""
    every = [case for case, _ in World.CASES]
    endless = {Hold}  # see test_outages.py
    assert set(REQUESTS) - endless == {type(one) for one in every}
    assert set(COMMANDS) == {type(one) for some in cases.STEPS.values() for one in some}
