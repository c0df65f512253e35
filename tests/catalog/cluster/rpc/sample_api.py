"""Offered methods for the tests of the port."""

from __future__ import annotations

import trio

from catalog._cluster.callers import Caller
from catalog._cluster.rpc.offers import Offers, offered
from catalog._cluster.rpc.serving import Serving
from catalog._registry.calls import Reply
from catalog._registry.keys.values import KeyValue
from catalog._registry.services.values import Service
from catalog.errors import NoLeader, Refused


class SampleApi:
    """Answers what the tests ask."""

    def __init__(self) -> None:
        self.asked: list[str] = []
        self.entered, self.cancelled, self.released = trio.Event(), trio.Event(), trio.Event()

    @offered(to_anyone=True)
    async def get(self, _caller: Caller, key: str) -> Reply[KeyValue | None]:
        self.asked.append(key)
        self.entered.set()
        if key == "held":
            try:
                await self.released.wait()
            except trio.Cancelled:
                self.cancelled.set()
                raise
        return found(key)

    @offered(to_anyone=True, repeatable=False)
    async def echo(self, _caller: Caller, data: bytes, service: Service | None = None) -> bytes:
        return data + (service.name.encode() if service else b"")

    @offered(to_anyone=True)
    async def fail(self, _caller: Caller, how: str) -> Service:
        errors = {
            "outage": NoLeader("nobody leads"),
            "refusal": Refused("not today", "closed"),
            "fault": RuntimeError("a fault of ours"),
        }
        if how in errors:
            raise errors[how]
        return "of the wrong type"  # type: ignore[return-value]


def found(key: str) -> Reply[KeyValue | None]:
    """Return the reply to a call for a key."""
    return Reply(None if key == "none" else KeyValue(key, b"value"), 2)


async def serve(serving: Serving, api: SampleApi, stream: trio.abc.Stream) -> None:
    """Serve one connection."""
    offers = Offers(lambda call, _needs, run: run(Caller(call.token)))
    offers.add(api)
    await serving.serve(offers.answer, offers, stream)
