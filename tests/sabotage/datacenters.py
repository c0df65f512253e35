"""Broken rules of several data centres; a chapter of `tests.sabotage.registry`."""

from __future__ import annotations

from typing import Any

import pytest
import trio

from catalog.config.agent import AgentConfig
from catalog.errors import Indeterminate, NoServers
from catalog.features.kv.queries import Get
from catalog.client.base import Scoped
from catalog.rpc.dispatch import Dispatcher
from catalog.rpc.forward import Forwarder
from catalog.store.replica import StoreReplica
from catalog.store.write import OPEN_SESSION, Write
from catalog.wan.pool import Pool
from catalog.watch.requests import Watch
from tests.sabotage.registry_runs import RegistryRuns
from tests.sabotage.rows import broken


def across(promises: str, first: int = 0) -> RegistryRuns:
    """Return a watcher that simulates two data centres and expects one of these violations."""
    return RegistryRuns(promises, first, datacenters=2)


# --- isolation between data centres ---


@broken(across("Crosstalk", first=1))
def pools_share_a_label(patch: pytest.MonkeyPatch) -> None:
    """Binds gossip to the cluster's name alone, so that one wrong address mixes the pools."""
    for name in ("pool", "pool_wan"):
        patch.setattr(AgentConfig, name, property(lambda config: config.cluster))


@broken(across("Crosstalk|Once|Copy|Fencing|Linearizability|Order"))
def datacenter_not_looked_at(patch: pytest.MonkeyPatch) -> None:
    """An agent answers a request for another data centre locally."""
    patch.setattr(Dispatcher, "is_elsewhere", lambda *_: False)


@broken(across("Copy|Order|Convergence|Age|Exception"))
def subscribed_locally(patch: pytest.MonkeyPatch) -> None:
    """A subscription to another data centre continues in the local one."""
    ask = Scoped.ask

    async def sabotaged(catalog: Any, request: Any) -> Any:
        if isinstance(request, Watch) and request.after is not None:
            return await catalog._inner.ask(request)
        return await ask(catalog, request)

    patch.setattr(Scoped, "ask", sabotaged)


# --- forwarding ---


@broken(across("Once", first=2))
def write_sent_again(patch: pytest.MonkeyPatch) -> None:
    """The leader appends commands without their sessions, so a repetition is applied again."""
    drop_envelopes(patch)


def drop_envelopes(patch: pytest.MonkeyPatch) -> None:
    """Let the leader open sessions, and append commands without them."""
    append = StoreReplica._append

    async def sabotaged(replica: StoreReplica, payload: bytes, envelope: bytes = b"") -> Any:
        return await append(replica, payload, envelope if envelope == OPEN_SESSION else b"")

    patch.setattr(StoreReplica, "_append", sabotaged)


@broken(across("Once|Linearizability"))
def lost_write_called_undone(patch: pytest.MonkeyPatch) -> None:
    """A server says that nothing was written when it cannot know."""
    ask = Forwarder.ask

    async def sabotaged(forwarder: Forwarder, request: Any, **options: Any) -> Any:
        try:
            return await ask(forwarder, request, **options)
        except Indeterminate as error:
            raise NoServers(str(error)) from error

    patch.setattr(Forwarder, "ask", sabotaged)


@broken(across("Autonomy"))
def first_data_centre_asked_first(patch: pytest.MonkeyPatch) -> None:
    """Each write depends on a primary data centre, as Consul's tokens do."""
    answer = Dispatcher.answer

    async def sabotaged(dispatcher: Dispatcher, request: Any, *, no_forward: bool = False) -> Any:
        if isinstance(request, Write) and not request.datacenter and not no_forward:
            await answer(dispatcher, Get("primary", datacenter="dc1"))
        return await answer(dispatcher, request, no_forward=no_forward)

    patch.setattr(Dispatcher, "answer", sabotaged)


# --- the pool of all servers ------------------------------------------------------------------


@broken(across("Reunion|Failover|Reach"))
def neighbours_not_brought_in(patch: pytest.MonkeyPatch) -> None:
    """Servers do not bring their local peers into the WAN pool."""

    async def sabotaged(*_: object) -> None:
        await trio.sleep_forever()

    patch.setattr(Pool, "_bridge", sabotaged)
