"""`Registered` keeps its registration, whatever happens to the agent."""

import asyncio
import re
import socket
import threading
from contextlib import ExitStack, asynccontextmanager, contextmanager

import pytest
from attrs import evolve

from apps.balancer.tests.conftest import event_loop, wait_until
from catalog import (
    AccessConfig,
    AgentConfig,
    Catalog,
    Service,
    TcpCheck,
    TtlCheck,
    blocking,
)
from catalog._node.local.persistence import REGISTRATIONS
from catalog.lowlevel import Registrar
from catalog_balancer import Registered, asgi


async def nothing(_scope, _receive, _send):
    """An application without a lifespan."""


@pytest.fixture
def port():
    with socket.create_server(("127.0.0.1", 0)) as listening:
        yield listening.getsockname()[1]


@contextmanager
def serving(app):
    """Play the part of a server in the lifespan protocol."""
    messages = asyncio.Queue()

    async def start():
        await messages.put({"type": "lifespan.startup"})
        return asyncio.create_task(app({"type": "lifespan"}, messages.get, asyncio.Queue().put))

    async def stop(task):
        await messages.put({"type": "lifespan.shutdown"})
        await task

    with event_loop() as run:
        task = run(start())
        try:
            yield task.get_loop()
        finally:
            run(stop(task))


@pytest.mark.long
@pytest.mark.parametrize("has_ttl", [True, False], ids=["TTL", "check by the agent"])
def test_a_registration_that_vanishes_is_repeated(agent, port, has_ttl):
    """The agent removes an instance that was critical for long, such as a frozen one."""
    check = TtlCheck(1.0) if has_ttl else TcpCheck(f"127.0.0.1:{port}", interval=2)
    service = Service("web", id="a", port=port, checks=[check])
    with serving(Registered(nothing, service, agent=agent.address)):
        wait_until(lambda: agent.lookup("web").instances)
        agent.deregister("a")
        wait_until(lambda: agent.lookup("web").instances)

    assert not agent.lookup("web").instances


@pytest.mark.long
def test_an_application_without_a_shutdown_stays_registered(agent, port):
    """Its lifespan ends after the startup, and servers continue with it."""

    async def only_startup(_scope, receive, send):
        await receive()
        await send({"type": "lifespan.startup.complete"})

    with serving(Registered(only_startup, Service("web", port=port), agent=agent.address)):
        wait_until(lambda: agent.lookup("web").instances)

    assert not agent.lookup("web").instances


def test_an_exception_in_the_startup_is_logged(agent, port, caplog):
    """By the specification the server continues, but it does not see the exception."""

    async def failing(_scope, receive, _send):
        await receive()
        raise OSError("no database")

    with serving(Registered(failing, Service("web", port=port), agent=agent.address)):
        wait_until(lambda: "OSError: no database" in caplog.text)


def test_an_invalid_drain_time_is_refused():
    """It would show only at SIGTERM, which the server would then never get."""
    with pytest.raises(ValueError, match="drain must be 0 or more seconds"):
        Registered(nothing, Service("web", port=80), drain=-1)


def test_the_registration_outlives_its_agent(port, unused_address, tmp_path):
    """The agent returns with its cluster, but has lost its registrations."""
    service = Service("web", address="127.0.0.1", port=port)
    config = evolve(AgentConfig.dev(bind=unused_address), data_dir=tmp_path)
    with serving(Registered(nothing, service, agent=unused_address)):
        for _ in range(2):
            with blocking.open_catalog(config) as agent:
                wait_until(lambda: agent.call(Registrar.service, f"web-127.0.0.1-{port}"))
                wait_until(lambda: agent.lookup("web").instances)
            (tmp_path / REGISTRATIONS).unlink()


def test_a_provider_says_that_its_agent_has_returned_as_another_cluster(
    port, unused_address, caplog
):
    """`catalog agent --dev` starts a new cluster each time. The provider stays with the first."""
    service = Service("web", address="127.0.0.1", port=port)
    with ExitStack() as provider:
        with blocking.open_catalog(AgentConfig.dev(bind=unused_address)) as agent:
            provider.enter_context(serving(Registered(nothing, service, agent=unused_address)))
            wait_until(lambda: agent.lookup("web").instances)
        with blocking.open_catalog(AgentConfig.dev(bind=unused_address)) as agent:
            warning = "WARNING .* belongs to the cluster with ID .* restart this program"
            wait_until(lambda: re.search(warning, caplog.text))

            assert not agent.lookup("web", healthy=False).instances


def test_containers_with_the_same_port_are_different_instances(agent, port):
    """Each has an address of its own."""
    with (
        serving(
            Registered(nothing, Service("web", address="127.0.0.1", port=port), agent=agent.address)
        ),
        serving(
            Registered(nothing, Service("web", address="localhost", port=port), agent=agent.address)
        ),
    ):
        wait_until(lambda: len(agent.lookup("web").instances) == 2)


@pytest.mark.long
@pytest.mark.parametrize("has_ttl", [True, False], ids=["TTL", "check by the agent"])
def test_a_frozen_application_is_critical_until_it_runs_again(agent, port, has_ttl, monkeypatch):
    """The thread that sends the heartbeats is not frozen, and the port still takes connections."""
    monkeypatch.setattr(asgi, "TTL_SECONDS", 1.0)
    thawed = threading.Event()
    check = TtlCheck(1.0) if has_ttl else TcpCheck(f"127.0.0.1:{port}", interval=2)
    service = Service("web", port=port, checks=[check])
    with serving(Registered(nothing, service, agent=agent.address)) as loop:
        wait_until(lambda: agent.lookup("web").instances)
        loop.call_soon_threadsafe(thawed.wait)
        try:
            wait_until(lambda: not agent.lookup("web").instances)
        finally:
            thawed.set()
        wait_until(lambda: agent.lookup("web").instances)


@pytest.mark.long
def test_a_new_token_takes_over_the_registration_without_a_gap(agent, port, monkeypatch, tmp_path):
    """The registration with the old token ends only afterwards."""
    steps, registered = [], Catalog.registered

    @asynccontextmanager
    async def noting(client, service):
        async with registered(client, service):
            steps.append("registered")
            try:
                yield
            finally:
                steps.append("ended")

    monkeypatch.setattr(Catalog, "registered", noting)
    monkeypatch.setenv("CATALOG_TOKEN_FILE", str(file := tmp_path / "token"))
    file.write_text("old")
    with serving(Registered(nothing, Service("web", port=port), agent=agent.address)):
        wait_until(lambda: steps)
        file.write_text("new")
        wait_until(lambda: "ended" in steps)

        assert ["registered", "registered", "ended"] == steps
        assert agent.lookup("web").instances


def test_a_provider_without_permission_reports_it(port, caplog):
    """It keeps trying, because its policy may still be on its way."""
    acl = AccessConfig(enabled=True, default_policy="deny")
    with (
        blocking.open_catalog(evolve(AgentConfig.dev(bind="127.0.0.1:0"), acl=acl)) as agent,
        serving(Registered(nothing, Service("web", port=port), agent=agent.address)),
    ):
        wait_until(lambda: "trying again after an error: Permission denied" in caplog.text)


async def test_a_server_without_the_lifespan_protocol_gets_one_warning(caplog):
    """Otherwise nobody would know why the service is missing."""
    app = Registered(nothing, Service("web", port=80))
    for _ in range(2):
        await app({"type": "http"}, None, None)  # type: ignore[arg-type]

    assert 1 == caplog.text.count("'web' is not registered")


@pytest.mark.long
def test_a_service_without_an_address_asks_only_its_first_agent(agent, port):
    """Nothing listens at its port on the host of the second."""
    config = AgentConfig("other", bind="127.0.0.2:0", join=[agent.address])
    with blocking.open_catalog(config) as other, ExitStack() as stack:
        for number in range(8):
            service, both = (
                Service("web", str(number), port=port),
                f"{agent.address},{other.address}",
            )
            stack.enter_context(serving(Registered(nothing, service, agent=both)))
        wait_until(lambda: len(agent.lookup("web").instances) == 8)


def test_a_service_without_an_address_is_not_listed_at_a_remote_server(
    agent, port, caplog, monkeypatch
):
    """It gets one warning with the alternative, although that port is open on the server's host."""
    monkeypatch.setattr(asgi, "is_this_machine", lambda _host: False)
    with serving(Registered(nothing, Service("web", port=port), agent=agent.address)):
        wait_until(lambda: "give it an `address`" in caplog.text)
        assert not agent.lookup("web", healthy=False).instances
    assert 1 == caplog.text.count("give it an `address`")
