"""A protocol module declares a method, and the agent implements it."""

from __future__ import annotations

from typing import Protocol

import pytest

from catalog._cluster.callers import Caller
from catalog._cluster.rpc.offers import Offers, answers, call_of, offered


class Greeter(Protocol):
    @offered(to_anyone=True, repeatable=False)
    async def greet(self, caller: Caller, name: str = "world") -> str: ...

    @offered()
    async def leave(self, caller: Caller) -> None: ...


class EnglishGreeter:
    @answers(Greeter.greet)
    async def say_hello(self, _caller: Caller, name: str = "world") -> str:
        return f"hello, {name}"


@pytest.mark.parametrize("method", [Greeter.greet, EnglishGreeter.say_hello])
async def test_a_call_may_name_the_declaration_or_the_implementation(method):
    """Both have the name and the options of the declaration."""
    offers = Offers(lambda call, _needs, run: run(Caller(call.token)))
    offers.add(EnglishGreeter())
    call = call_of(method, ("eva",), {})

    assert "hello, eva" == await offers.answer(call)
    assert "Greeter.greet" == call.offer.name
    assert not call.offer.repeatable
    assert call.is_to(Greeter.greet)
    assert call.is_to(EnglishGreeter.say_hello)
    assert not call.is_to(Greeter.leave)


async def another_name(self, caller: Caller, who: str = "world") -> str:
    return ""


async def another_default(self, caller: Caller, name: str = "moon") -> str:
    return ""


async def another_result(self, caller: Caller, name: str = "world") -> bytes:
    return b""


@pytest.mark.parametrize("method", [another_name, another_default, another_result])
def test_an_implementation_with_another_signature_is_refused(method):
    with pytest.raises(TypeError, match=r"Greeter\.greet is declared as .* but implemented as"):
        answers(Greeter.greet)(method)
