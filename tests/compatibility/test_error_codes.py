"""Peers of 0.7 recognize errors by code. Peers of 0.6 match on messages, so those are frozen."""

from __future__ import annotations

from functools import partial

import pytest
import trio
from attrs import Factory, define, evolve

import catalog
import quorum
from catalog import AccessConfig, Outcome
from catalog.errors import IN_PRIMARY
from catalog.parts import RegisterNode, RegisterService, Step, Tokens, Transactions
from catalog.testing import open_cluster
from quorum import health
from quorum._cli.app import main
from quorum._remote import protocol
from quorum.net._client_port import BODY_BYTES_MAX
from quorumkit import ErrorCode, code_of
from quorumkit._net.versions import Versions
from tests.compatibility.edited_servers import InClass
from tests.compatibility.edited_servers import Servers as EditedServers
from tests.compatibility.test_edits import PORT, row, write
from tests.compatibility.test_rollbacks import NEW, OLD, restart
from tests.quorum.remote.test_client import App, Servers

WITH_GPU = row(port=PORT, gpu=(str, ""))
ENFORCED = AccessConfig(enabled=True, initial_management="root")


class Newer:
    """Has methods that the servers lack."""

    def query(self) -> None: ...

    @quorum.command
    def command(self) -> None: ...


@define
class OldTransactions(Transactions):
    """Has the signature of 0.6, like an application's override from that time."""

    @quorum.command
    def apply(self, steps: tuple[Step, ...], *, values: bool = True) -> Outcome:  # type: ignore[override]
        return super().apply(steps, values=values)


@define
class OldRegistry(catalog.Registry):
    transactions: OldTransactions = Factory(OldTransactions)


@pytest.fixture(params=["messages only", "codes only"])
def has_messages(request, monkeypatch) -> bool:
    """Make the servers speak the protocol of 0.6, or replace every message that they send."""
    if request.param == "messages only":
        monkeypatch.setattr(protocol, "VERSIONS", Versions(3, 3))
        return True
    monkeypatch.setattr(protocol, "reason_of", lambda _error: "reworded")
    return False


def received(error: Exception, version: int) -> BaseException:
    with pytest.raises((ValueError, quorum.Denied)) as caught:
        protocol.result_of([1, *protocol.fields_of(error, version)])
    return caught.value


async def test_an_unknown_method_is_recognized(nursery, has_messages):
    """`catalog` falls back on older methods, and `quorum jobs` suggests `--field`."""
    servers = Servers(nursery)
    await servers.start("a")
    async with quorum.connect([servers.at["a"]]) as client:
        with pytest.raises(TypeError) as query:
            await client.read(Newer.query)
        with pytest.raises(TypeError) as command:
            await client.do(Newer.command)

    assert code_of(query.value) == code_of(command.value) == ErrorCode.UNKNOWN_METHOD
    assert (" has no method " in str(query.value)) == has_messages
    assert (" has no command " in str(command.value)) == has_messages


@pytest.mark.long
async def test_an_unknown_method_is_recognized_while_a_server_is_down(nursery, capsys):
    """The call times out, because the third server might have the method."""
    servers = Servers(nursery)
    await servers.start("abc")
    await servers.replicas["a"].read(App.get)
    follower = "b" if servers.replicas["a"].server.leader == "c" else "c"
    servers.scopes[follower].cancel()
    arguments = ["jobs", servers.at["a"], "--field", "wrong", "--timeout", "2"]

    assert 1 == await trio.to_thread.run_sync(main, arguments)
    assert "--field" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("acl", "kind", "message"),
    [
        (AccessConfig(), catalog.AccessDisabled, "^ACL support disabled$"),
        (ENFORCED, catalog.TokenNotFound, "ACL not found$"),
        (evolve(ENFORCED, initial_management=""), catalog.TokenNotFound, "ACL not found$"),
        (evolve(ENFORCED, primary_datacenter="west"), catalog.NoPath, "is alone"),
    ],
)
async def test_a_denial_is_recognized(autojump_clock, has_messages, acl, kind, message):
    """In the last case the call is redirected to the primary data centre, which does not exist."""
    async with open_cluster(servers=1, configure=partial(evolve, acl=acl)) as cluster:
        caller = cluster.nodes["c1"].with_token("unknown")
        with pytest.raises(kind, match=message if has_messages else None):
            await caller.read(Tokens.tokens)


@pytest.mark.long
@pytest.mark.parametrize(
    ("first", "then", "message"),
    [
        (OLD, NEW, " is new in this release"),
        (OLD, WITH_GPU, " is new in this release"),
        (NEW, OLD, " runs a release without "),
        (WITH_GPU, OLD, " runs a release that cannot "),
    ],
)
async def test_a_call_that_is_too_new_is_recognized(autojump_clock, nursery, first, then, message):
    """One of three servers is upgraded or rolled back."""
    servers = EditedServers(nursery, InClass, "abc")
    await servers.start(first, "abc")
    await restart(servers, then, "a")
    name, release = ("a", then) if first is OLD else ("b", first)
    with pytest.raises(ValueError, match=message) as caught:
        await write(servers, name, release, "key", {"gpu": "large"} if release is WITH_GPU else {})

    for version in protocol.VERSIONS:
        assert code_of(received(caught.value, version)) == ErrorCode.NOT_UPGRADED


async def test_a_registration_falls_back_on_a_full_outcome(autojump_clock, has_messages):
    """First no server knows `compact`, then one does. `test_rolling_upgrade.py` runs a real 0.6."""

    async def register_everywhere(service: str) -> None:
        for name, agent in cluster.nodes.items():
            node = RegisterNode(catalog.Node("n", "10.0.0.1"))
            step = RegisterService("n", catalog.Service(service, service + name), cas=0)
            outcome = await agent.transact([node, step])
            assert outcome.parts[1].values[0].service == step.service

    async with open_cluster(OldRegistry, servers=2) as cluster:
        await register_everywhere("old")
        await cluster.crash("s1")
        await cluster.start("s1", catalog.Registry)
        await register_everywhere("mixed")


def test_an_oversized_response_is_recognized(has_messages):
    """`catalog table` suggests `--where`."""
    with pytest.raises(ValueError, match="it takes more than") as caught:
        protocol.pack(1, None, bytes(BODY_BYTES_MAX))

    assert code_of(received(caught.value, protocol.VERSIONS.newest)) == ErrorCode.TOO_LARGE


def test_a_message_is_not_mistaken_for_a_code():
    """An application's own denial may contain any words."""
    denial = quorum.Denied("the shop's ACL not found")

    assert code_of(received(denial, protocol.CODES_SINCE)) == ""


def test_a_client_of_0_6_receives_no_code():
    """It would reject the response as malformed."""
    assert protocol.fields_of(quorum.Denied("no"), 3) == ["Denied", "no"]


def test_the_constants_that_0_6_compares_are_unchanged():
    """The autopilot compares the readiness of other servers with `NO_VOTE`."""
    assert IN_PRIMARY == "tokens, policies and roles are managed in the data centre "
    assert health.NO_VOTE == "its vote does not count yet"
