"""Runs `Feature.on_leader` outside of trio, for `catalog.aio` and `catalog.blocking`."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import nullcontext
from functools import wraps
from typing import Any

from attrs import evolve

from catalog.node.feature import Feature
from catalog.node.server import RunningServer
from quorumkit.bridge.portal import Portal, with_portal
from quorumkit.bridge.user_functions import Adapt, adapted

MakeFacade = Callable[[Portal, RunningServer], object]


def adapted_feature(argument: Any, adapt: Adapt, make_facade: MakeFacade) -> Any:
    """Return an argument of `open_node` in which the user's functions run in the user's place."""
    if isinstance(argument, Feature) and argument.on_leader:
        work = [_adapted_work(one, adapt, make_facade) for one in argument.on_leader]
        return evolve(argument, on_leader=work)
    return adapted(argument, adapt)


def _adapted_work(work: Any, adapt: Adapt, make_facade: MakeFacade) -> Any:
    if adapt(work) is work:  # trio runs it, so it needs no facade
        return work

    @wraps(work)
    async def run(server: RunningServer) -> Any:
        # The portal ends with this run. So a thread, which cannot be cancelled, can do nothing more
        # through its facade once the leadership has ended.
        async with with_portal(nullcontext()) as (portal, _):
            try:
                return await adapt(lambda: work(make_facade(portal, server)))()
            except Exception as error:  # noqa: BLE001 - the portal would wrap it in a group
                failure = error
        raise failure

    return run
