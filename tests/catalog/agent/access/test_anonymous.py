"""Under default deny, a user without a token calls all that exists, and gets and changes nothing.

The methods are found by walking the class and the agent's offers, so a new one cannot be forgotten.
One that declares its needs must have a case in `cases`; all others get made-up arguments.
"""

from __future__ import annotations

import enum
import inspect
from collections.abc import Iterator, Mapping
from functools import reduce
from operator import attrgetter
from types import NoneType
from typing import Any, TypeVar, get_args, get_origin, get_type_hints

import attrs

import quorum
from catalog import KeptTable, connect
from catalog._registry.services.part import Services
from catalog._registry.standard import Registry
from catalog._registry.transactions import Transactions
from quorum._calls.methods import CONTAINER_QUERIES
from tests.catalog.agent.access import cases
from tests.catalog.agent.access.cases import Case
from tests.catalog.agent.access.test_model import Model, World, leaks, outcome_of, start

SCALARS = {str: "ka", bytes: b"", int: 1, float: 1.0, bool: False}
NO_OPS = (Services.register_node, Transactions.apply)
"""Commands with a case that changes nothing. The servers deny it, and a `Catalog` answers it."""


def parts_of(kind: Any, path: tuple[str, ...] = ()) -> Iterator[tuple[tuple[str, ...], Any]]:
    """Yield the path and the type of an object, and of all its parts and tables."""
    yield path, kind
    for name, hint in get_type_hints(get_origin(kind) or kind).items():
        if attrs.has(get_origin(hint) or hint):
            yield from parts_of(hint, (*path, name))


def made_up(hint: Any, variables: Mapping[Any, Any]) -> Any:
    """Return any value of a type."""
    hint = variables.get(hint, hint)
    kind, inner = get_origin(hint) or hint, get_args(hint)
    if kind is Any or kind in SCALARS or isinstance(kind, TypeVar):  # as in a `KeptTable`
        return SCALARS.get(kind, "name")
    if NoneType in inner:
        return None
    if kind is tuple and Ellipsis not in inner:
        return tuple(made_up(argument, variables) for argument in inner)
    if kind in (tuple, frozenset, Mapping):
        return {} if kind is Mapping else kind()
    if isinstance(kind, enum.EnumMeta):
        return next(iter(kind))
    if not attrs.has(kind):
        return made_up(inner[0], variables)  # a union
    value = object.__new__(kind)
    for field in attrs.fields(kind):
        object.__setattr__(value, field.name, made_up(get_type_hints(kind)[field.name], variables))
    return value


def calls_of(part: Any, listed: list[Case]) -> Iterator[Case]:
    """Yield at least one call of each public method of a part or a table."""
    kind = get_origin(part) or part
    variables = dict(zip(getattr(kind, "__parameters__", ()), get_args(part), strict=True))
    for name, method in inspect.getmembers(kind, inspect.isfunction):
        if name.startswith("_") and name not in CONTAINER_QUERIES:
            continue
        if method is KeptTable.select:  # it takes `*args`, which no client can send
            continue
        found = [call for call in listed if call.method is method]
        assert found or not hasattr(method, "needs"), f"{method.__qualname__} needs a case"
        hints, parameters = get_type_hints(method), inspect.signature(method).parameters.values()
        # A client cannot send a default that is only a marker, as `Table.select` has one.
        required = [
            param.name
            for param in parameters
            if param.default is param.empty or type(param.default) is object
        ][1:]
        yield from found or [Case(method, (), {x: made_up(hints[x], variables) for x in required})]


async def test_the_anonymous_token_reads_no_hidden_value_and_writes_nothing(agents, issue):
    """It uses a client of quorum and the agent's channel, with the certificate of a user."""
    agent = await start(agents, "deny", **issue("n1", "server.dc1.catalog"))
    files, model = issue("user.dc1.catalog"), Model([], "deny")
    tls = files["tls"]
    listed = [call for call, _ in World.CASES] + cases.FOR_SERVERS
    permitted = [call for call, needs in World.CASES if model.permits(needs)]
    permitted = [call for call in permitted if call.method not in NO_OPS]
    problems, logged = [], []

    async def attempt(call: Case, way: Any) -> None:
        denied, text = await outcome_of(call, way)
        if denied == (call in permitted) and "certificate" not in text:
            problems.append(f"{call}: {text[:200]}")
        needs = " ".join(needs for other, needs in World.CASES if other is call)
        problems.extend(leaks(cases.MARKS, model, str(call) + needs * denied, text))

    async with connect(agent.address, tls=tls) as port:
        world, client = World(agent, port), await port._servers.routes("").handle()
        assert isinstance(client, quorum.Client)
        await world.fill()
        before = await world.state()
        machine = agent.node.server.replica._session.machine
        run = machine._run

        def note(found, caller, *rest):
            if caller == quorum.caller_of(""):
                logged.append(found.command.name)
            return run(found, caller, *rest)

        machine._run = note  # type: ignore[method-assign]
        for path, part in parts_of(Registry):
            way = reduce(lambda whole, name: whole.part(attrgetter(name)), path, client)
            for call in calls_of(part, listed):
                await attempt(call, way)
        for offer in agent.node.offers.by_name.values():
            found = [call for call in listed if call.method is offer.method]
            assert found, f"{offer.name} needs a case"
            for call in found:
                await attempt(call, port)

        assert not problems, "\n".join(problems)
        assert not logged
        assert before == await world.state()
