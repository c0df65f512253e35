"""Random tokens make every call through the agent's port; a simple model judges them.

A request is denied exactly if the model says so. Denied requests change nothing, and no response
has data that the model hides. `ACCESS_TOKENS=100 pytest ...` tries more tokens.
"""

from __future__ import annotations

import base64
import json
import os
from collections.abc import Iterator
from contextlib import suppress
from random import Random
from typing import Any, ClassVar, get_args
from uuid import uuid4

import pytest
from attrs import asdict, define, evolve

from catalog import AccessConfig, Agent, Catalog, Denied, QuorumError, connect
from catalog._agent.access.server import AccessServer
from catalog._agent.local.registrar import Registrar
from catalog._registry.access.part import Tokens
from catalog._registry.access.values import AccessRole, Identity, Policy, Token
from catalog._registry.calls import Reply
from catalog._registry.coordinates import Coordinates
from catalog._registry.kept_services import KeptServices
from catalog._registry.keys.part import Keys
from catalog._registry.services.part import Services
from catalog._registry.sessions.part import Sessions
from catalog._registry.settings import Settings
from catalog._registry.steps import Step
from catalog._registry.transactions import Transactions
from catalog.errors import Refused
from tests.catalog.agent.access import cases
from tests.catalog.agent.access.cases import Case, case
from tests.catalog.agent.access.conftest import QUICK
from tests.catalog.conftest import Agents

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
        if needs in (cases.OPEN, cases.NOBODY) or not self.exists:
            return needs == cases.OPEN
        return all(any(self.has(*x.split(":")) for x in need.split("|")) for need in needs.split())

    def has(self, resource: str, access: str, name: str = "") -> bool:
        if name.endswith("*"):  # try one name for each rule that can apply, and one for none
            below = [name[:-1], *(rule[1] for rule in self.rules if rule[1].startswith(name[:-1]))]
            return all(
                self.has(resource, access, prefix + end) for prefix in below for end in ("", "~")
            )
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
    role = AccessRole(
        str(uuid4()), uuid4().hex, "", [policy.id for policy in policies[1:]], identities
    )
    token = Token(str(uuid4()), str(uuid4()), policies=[policies[0].id], roles=[role.id])
    for policy in policies:
        await root.do(Tokens.set_policy, policy)
    await root.do(Tokens.set_role, role)
    await root.do(Tokens.set_token, token)
    return token.secret


def cases_of(table: Any) -> Iterator[tuple[Case, str]]:
    """Yield each call of a module like `cases`, with the permissions that it needs."""
    for needs, steps in table.STEPS.items():
        for step in steps:
            yield case(Transactions.read if step.reads_only else Transactions.apply, (step,)), needs
            if not step.reads_only:
                yield cases.command_of(step), needs
    yield from ((call, needs) for needs, some in table.CALLS.items() for call in some)


async def outcome_of(call: Case, catalog: Any) -> tuple[bool, str]:
    """Return whether a call was denied, and the response."""
    try:
        found = await call.send(catalog)
    except (QuorumError, Refused, ValueError) as error:
        return isinstance(error, Denied), str(error)
    return False, repr(asdict(Reply(found, 0)))  # `repr` alone leaves out secrets


@define
class World:
    """A server with the data of `cases`, and a client of its port."""

    CASES: ClassVar[list[tuple[Any, str]]] = [*cases_of(cases)]
    DATA: ClassVar = cases.DATA
    MARKS: ClassVar = cases.MARKS
    DISRUPTIVE: ClassVar[tuple[str, ...]] = cases.DISRUPTIVE

    agent: Agent
    port: Catalog

    async def fill(self) -> None:
        root = self.agent.with_token("root")
        with suppress(Refused):
            await root.do(Services.deregister_node, "node-x")
        for step in self.DATA:
            with suppress(Refused):  # the key may be in its lock delay
                await cases.command_of(step).send(root)
        await root.do(Coordinates.update, (cases.PLACE,))
        await root.register(cases.LOCAL)
        await root.do(KeptServices.register, cases.KEPT, "dc1", None, None)

    async def state(self) -> list[object]:
        reads = [case(Keys.items), case(Services.node, "node-x"), case(Sessions.all)]
        reads += [case(Tokens.tokens), case(Tokens.policies), case(Tokens.roles)]
        reads += [case(Settings.autopilot), case(Registrar.checks), case(Registrar.services)]
        reads += [case(Services.lookup, cases.KEPT.name)]
        root = self.agent.with_token("root")
        return [getattr(found := await call.send(root), "value", found) for call in reads]

    async def send(self, call: Any, secret: str) -> tuple[bool, str]:
        """Return whether a call was denied, and the response."""
        return await outcome_of(call, self.port.with_token(secret))

    async def judge(self, model: Model, secret: str) -> list[str]:
        """Return the differences from the model."""
        await self.fill()
        found, before = [], await self.state()
        for permitted in (False, True):
            for call, needs in self.CASES:
                name, expected = str(call), model.permits(needs)
                if expected != permitted or (permitted and name.startswith(self.DISRUPTIVE)):
                    continue
                denied, text = await self.send(call, secret)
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
    has_rules = request.startswith(("Tokens.", "GET acl/"))
    for mark, needs in marks.items():
        if has_rules and needs != "acl:write":
            continue  # rules contain names
        shown = mark in response or base64.b64encode(mark.encode()).decode() in response
        if shown and mark not in request and not model.permits(needs):
            yield f"{request} shows {mark} without {needs!r}"


async def start(agents: Agents, default: str, **settings: Any) -> Agent:
    """Start a server with this default policy, and with what the cases expect to find."""
    acl = AccessConfig(enabled=True, default_policy=default, agent="root", gossip_services=["*"])
    agent = await agents.start(
        "n1",
        server=True,
        bootstrap_expect=1,
        raft=QUICK,
        acl=acl,
        bind_wan="127.0.0.1:0",
        **settings,
    )
    root = agent.with_token((await agent.call(AccessServer.bootstrap, "root")).secret)
    await root.register(evolve(cases.LOCAL, id="by-gossip", checks=(), replication="gossip"))
    await root.do(Tokens.set_policy, Policy(cases.OTHER, "kept"))
    await root.do(Tokens.set_role, AccessRole(cases.OTHER, "kept"))
    return agent


@pytest.mark.long
@pytest.mark.parametrize("default", ["deny", "allow"])
async def test_all_requests_agree_with_the_model(agents, default):
    """The test uses the anonymous token, an unknown token and random tokens."""
    agent = await start(agents, default)
    async with connect(agent.address) as port:
        await World(agent, port).judge_tokens(default)


def test_there_is_a_case_for_each_request_and_command():
    """A new step must be added to `cases`; test_anonymous.py demands the same of new methods."""
    assert set(get_args(Step)) == {type(step) for some in cases.STEPS.values() for step in some}
