"""`Registered` keeps its registration, whatever happens to the agent."""

import asyncio
import re
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, asynccontextmanager, contextmanager
from itertools import count

import pytest
import trio
from attrs import evolve
from starlette.applications import Starlette

from apps.balancer.tests.conftest import TEST_TIMEOUT, event_loop, wait_until
from catalog import (
    AccessConfig,
    AgentConfig,
    Catalog,
    Service,
    Status,
    TcpCheck,
    TtlCheck,
    blocking,
)
from catalog._agent.local.persistence import REGISTRATIONS
from catalog.lowlevel import Registrar
from catalog_balancer import Registered, asgi
from quorumkit import free_ports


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


async def test_an_invalid_environment_fails_the_startup(monkeypatch, tmp_path):
    """Starlette creates its middleware in the lifespan, where servers ignore an exception."""
    monkeypatch.setenv("CATALOG_TOKEN_FILE", str(tmp_path / "missing"))
    app = Starlette()
    app.add_middleware(Registered, service=Service("web", port=80))
    sent = []

    async def receive():
        return {"type": "lifespan.startup"}

    async def send(message):
        sent.append(message)

    await app({"type": "lifespan"}, receive, send)

    assert ["lifespan.startup.failed"] == [message["type"] for message in sent]
    assert "$CATALOG_TOKEN_FILE cannot be read" in sent[0]["message"]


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


def test_a_server_in_another_thread_gets_one_warning_that_it_cannot_drain(agent, port, caplog):
    with serving(Registered(nothing, Service("web", port=port), agent=agent.address)):
        wait_until(lambda: agent.lookup("web").instances)

    assert 1 == caplog.text.count("only the main thread can handle SIGTERM")


def test_an_instance_is_listed_only_while_its_port_is_open(agent, monkeypatch):
    """The server does not listen through asyncio, so only a connection can show that."""
    monkeypatch.setattr(asgi, "PORT_CHECK_SECONDS", 0.05)
    (port,) = free_ports(1)
    with serving(Registered(nothing, Service("web", port=port), agent=agent.address)):
        for _ in range(2):
            with socket.create_server(("127.0.0.1", port)):
                wait_until(lambda: agent.lookup("web").instances)
            wait_until(lambda: not agent.lookup("web", healthy=False).instances)


def test_a_worker_leaves_when_it_closes_its_copy_of_a_shared_socket(agent, monkeypatch):
    """The master's copy keeps the port open, but nobody accepts the connections."""
    monkeypatch.setattr(asgi, "PORT_CHECK_SECONDS", 0.05)
    with socket.create_server(("127.0.0.1", 0)) as shared:
        service = Service("web", port=shared.getsockname()[1])
        with serving(Registered(nothing, service, agent=agent.address)) as loop:
            wait_until(lambda: agent.lookup("web").instances)
            listening = loop.create_server(asyncio.Protocol, sock=shared.dup())
            server = asyncio.run_coroutine_threadsafe(listening, loop).result()
            loop.call_soon_threadsafe(server.close)

            wait_until(lambda: not agent.lookup("web", healthy=False).instances)


# The argument `healthy`.


def checked(agent, port, healthy, ttl=0.6):
    """Return an application with a health check, whose heartbeats are frequent."""
    service = Service("web", port=port, checks=[TtlCheck(ttl)])
    return Registered(nothing, service, healthy=healthy, agent=agent.address)


def wait_for_check(agent, status, output=""):
    def reports():
        instances = agent.lookup("web", healthy=False).instances
        return [(check.status, check.output) for found in instances for check in found.checks]

    wait_until(lambda: reports() == [(status, output)])


@pytest.mark.parametrize("kind", ["def", "async def", "lambda that returns a coroutine"])
def test_the_application_decides_whether_it_is_healthy(agent, port, caplog, kind):
    """The reason is the check's output, and is logged once."""
    answer: object = False
    threads = set()

    def healthy():
        threads.add(threading.current_thread())
        if isinstance(answer, Exception):
            raise answer
        return answer

    async def healthy_async():
        return healthy()

    functions = {"def": healthy, "async def": healthy_async}
    function = functions.get(kind, lambda: healthy_async())  # noqa: PLW0108 - the case under test
    with serving(checked(agent, port, function)) as loop:
        wait_for_check(agent, Status.CRITICAL, "`healthy` returned False")
        answer = True
        wait_for_check(agent, Status.PASSING)
        answer = OSError("no database")
        wait_for_check(agent, Status.CRITICAL, "`healthy` raised OSError: no database")
        loop_thread = asyncio.run_coroutine_threadsafe(current_thread(), loop).result()

    assert (kind != "def") == (loop_thread in threads)
    assert 1 == caplog.text.count("'web' is critical, because `healthy` returned False")
    assert "'web' is healthy" in caplog.text


async def current_thread():
    return threading.current_thread()


@pytest.mark.long
def test_an_instance_that_was_unhealthy_for_long_returns(agent, port, monkeypatch):
    """The agent has removed it meanwhile."""
    monkeypatch.setattr(asgi, "TTL_SECONDS", 1.0)
    monkeypatch.setattr(asgi, "REMOVE_SECONDS", 1.0)
    is_ready = threading.Event()
    service = Service("web", port=port)
    with serving(Registered(nothing, service, healthy=is_ready.is_set, agent=agent.address)):
        wait_until(lambda: agent.lookup("web", healthy=False).instances)
        wait_until(lambda: not agent.lookup("web", healthy=False).instances)
        is_ready.set()

        wait_until(lambda: agent.lookup("web").instances)


@pytest.mark.long
def test_each_worker_holds_the_registration_again_after_a_removal(agent, port, monkeypatch):
    """Only one of them notices the removal, because it registers the instance again at once."""
    is_ready = threading.Event()
    statuses = []
    heartbeat = Catalog.heartbeat

    async def noting(client, service_id, status, output):
        await heartbeat(client, service_id, status, output)
        statuses.append((threading.current_thread(), status))

    def workers_with(status):
        return {worker for worker, reported in list(statuses) if reported is status}

    monkeypatch.setattr(Catalog, "heartbeat", noting)
    with serving(checked(agent, port, is_ready.is_set, ttl=15)):
        wait_until(lambda: statuses)
        with serving(checked(agent, port, is_ready.is_set)):
            wait_until(lambda: len(workers_with(Status.CRITICAL)) == 2)
            agent.deregister(f"web-{port}")
            wait_until(lambda: agent.lookup("web", healthy=False).instances)
            is_ready.set()
            wait_until(lambda: len(workers_with(Status.PASSING)) == 2)

        assert agent.lookup("web", healthy=False).instances


@pytest.mark.parametrize("checks", [[], [TtlCheck(10, status=Status.PASSING)]])
def test_an_instance_is_not_healthy_before_the_application_says_so(
    agent, port, monkeypatch, checks
):
    """Its model is still loading. Here the first heartbeat is lost."""

    async def lost(*_):
        pass

    monkeypatch.setattr(Catalog, "heartbeat", lost)
    service = Service("web", port=port, checks=checks)
    with serving(Registered(nothing, service, healthy=lambda: False, agent=agent.address)):
        wait_until(lambda: agent.lookup("web", healthy=False).instances)

        assert not agent.lookup("web").instances


@pytest.mark.long
def test_a_function_that_hangs_is_not_called_again_until_it_returns(agent, port):
    """Each call would take another thread."""
    calls = []
    released = threading.Event()

    def healthy():
        calls.append(None)
        return released.wait(TEST_TIMEOUT)

    with serving(checked(agent, port, healthy)):
        wait_for_check(agent, Status.CRITICAL, "`healthy` did not return within 0.2 s")
        time.sleep(1.0)
        assert 1 == len(calls)
        released.set()
        wait_for_check(agent, Status.PASSING)


@pytest.mark.long
def test_a_new_token_does_not_make_a_slow_function_time_out(
    agent, port, monkeypatch, tmp_path, caplog
):
    """The heartbeats with the old and the new token overlap, and their calls take turns."""
    calls = []

    def healthy():
        calls.append(None)
        if len(calls) == 2:
            file.write_text("new")
        if len(calls) in (2, 3):
            time.sleep(3.5)
        return True

    monkeypatch.setenv("CATALOG_TOKEN_FILE", str(file := tmp_path / "token"))
    file.write_text("old")
    with serving(checked(agent, port, healthy, ttl=15)):
        wait_until(lambda: len(calls) > 3)

    assert "did not return" not in caplog.text


@pytest.mark.parametrize("library", [asyncio, trio], ids=["asyncio", "trio"])
def test_an_async_function_that_hangs_is_cancelled(agent, port, library):
    """The next call raises an error, and later ones succeed."""
    calls = count()
    cancelled = threading.Event()

    async def healthy():
        call = next(calls)
        if call == 0:
            try:
                await library.Event().wait()
            finally:
                cancelled.set()
        return 1 / (call - 1)

    run = serving if library is asyncio else serving_with_trio
    with run(checked(agent, port, healthy)):
        wait_until(cancelled.is_set)
        wait_for_check(agent, Status.PASSING)


@contextmanager
def serving_with_trio(app):
    is_over = threading.Event()
    messages = ["lifespan.shutdown", "lifespan.startup"]

    async def receive():
        if len(messages) == 1:
            await trio.to_thread.run_sync(is_over.wait)
        return {"type": messages.pop()}

    async def send(_message):
        pass

    with ThreadPoolExecutor() as threads:
        server = threads.submit(trio.run, app, {"type": "lifespan"}, receive, send)
        try:
            yield
        finally:
            is_over.set()
        server.result()


def test_the_status_alternates_if_workers_disagree(agent, port):
    """The latest heartbeat decides."""
    with (
        serving(checked(agent, port, lambda: True, ttl=0.9)),
        serving(checked(agent, port, lambda: False)),
    ):
        for _ in range(2):
            wait_for_check(agent, Status.PASSING)
            wait_for_check(agent, Status.CRITICAL, "`healthy` returned False")


@contextmanager
def serving_without_agent(agent, healthy):
    """The server is on another address than the service, so it is not the service's agent."""
    with socket.create_server(("127.0.0.2", 0)) as listening:
        port = listening.getsockname()[1]
        service = Service("web", address="127.0.0.2", port=port, checks=[TtlCheck(3)])
        with serving(Registered(nothing, service, healthy=healthy, agent=agent.address)):
            yield


@pytest.mark.long
def test_an_application_without_an_agent_decides_whether_it_is_healthy(agent):
    is_ready = threading.Event()
    with serving_without_agent(agent, is_ready.is_set):
        wait_until(lambda: agent.lookup("web", healthy=False).instances)
        assert not agent.lookup("web").instances

        is_ready.set()
        wait_for_check(agent, Status.PASSING)
        assert "at-127.0.0.2" == agent.lookup("web").instances[0].node.name

        is_ready.clear()
        wait_for_check(agent, Status.CRITICAL, "`healthy` returned False")


@pytest.mark.long
def test_an_application_without_an_agent_shows_why_it_has_never_been_healthy(agent):
    calls = []
    with serving_without_agent(agent, lambda: calls.append(None)):
        wait_until(lambda: len(calls) > 2)
        (instance,) = agent.lookup("web", healthy=False).instances

    assert ["`healthy` returned None"] == [check.output for check in instance.checks]
