"""Protection of the HTTP port: TLS, the permissions of a socket, `Host`, `Origin`, rate limits."""

from __future__ import annotations

import os
import ssl
from functools import partial

import httpx
import pytest
import trustme
from starlette.applications import Starlette
from starlette.responses import Response
from starlette.routing import Route

from apps.agent.tests.cli.parsing import parse
from catalog._cluster.rpc.offers import CALLER_ADDRESS
from catalog.errors import ConfigError, StartError
from catalog_agent.cli.config_file import parse_settings
from catalog_agent.http.guard import Guard
from catalog_agent.http.server import serve_http
from catalog_agent.http.settings import HttpSettings


async def caller(_request):
    return Response(CALLER_ADDRESS.get())


APP = Starlette(routes=[Route("/{rest:path}", caller, methods=["GET", "PUT"])])


async def start(nursery, *binds, **settings) -> int:
    """Start a server, and return its first port."""
    serve = partial(serve_http, settings=HttpSettings(**settings))
    return int((await nursery.start(serve, APP, *binds))[1])


def client(url, *, verify=False, **options) -> httpx.AsyncClient:
    transport = httpx.AsyncHTTPTransport(verify=verify, **options)
    return httpx.AsyncClient(base_url=url, transport=transport, trust_env=False, timeout=30)


def issue(authority, directory):
    """Write a server's certificate, and return the settings for it."""
    path = directory / "server.pem"
    authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(path)
    return {"tls_cert": path, "tls_key": path}


async def connects(port, trusted, *, signer=None, version=ssl.TLSVersion.TLSv1_3) -> bool:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.maximum_version = version
    trusted.configure_trust(context)
    if signer is not None:
        signer.issue_cert("user").configure_cert(context)
    async with client(f"https://127.0.0.1:{port}", verify=context) as web:
        try:
            return (await web.get("/")).text == "127.0.0.1"
        except httpx.TransportError:
            return False


async def test_https_uses_a_renewed_certificate_without_a_restart(nursery, tmp_path, caplog):
    """While the new file is incomplete, the old certificate stays in use."""
    old, new = trustme.CA(), trustme.CA()
    files = issue(old, tmp_path)
    port = await start(nursery, "https://127.0.0.1:0", **files)
    assert await connects(port, old, version=ssl.TLSVersion.TLSv1_2)
    assert not await connects(port, new)

    files["tls_cert"].write_text("-----BEGIN")
    assert await connects(port, old)
    assert "keeps its old certificate" in caplog.text

    issue(new, tmp_path)
    assert await connects(port, new)


async def test_https_can_require_client_certificates(nursery, tmp_path):
    """Only the configured CA counts, and plain HTTP gets no response."""
    servers, users, path = trustme.CA(), trustme.CA(), tmp_path / "users.pem"
    users.cert_pem.write_to_path(path)
    files = issue(servers, tmp_path)
    port = await start(nursery, "https://127.0.0.1:0", tls_client_ca=path, **files)

    assert not await connects(port, servers)
    assert not await connects(port, servers, signer=servers)
    async with client(f"http://127.0.0.1:{port}") as web:
        with pytest.raises(httpx.TransportError):
            await web.get("/")
    assert await connects(port, servers, signer=users)


@pytest.mark.parametrize(
    ("settings", "mode"),
    [
        ({}, 0o600),
        ({"socket_group": str(os.getgid())}, 0o660),
        ({"socket_user": str(os.getuid()), "socket_mode": "0666"}, 0o666),
    ],
)
async def test_a_unix_socket_has_its_mode(nursery, socket_path, settings, mode):
    """Its clients may send any `Host`, because browsers cannot use it."""
    path = socket_path
    bind = parse(["agent", "--http", f"unix://{path}"])["flags"].http
    await start(nursery, "127.0.0.1:0", bind, **settings)

    assert mode == path.stat().st_mode & 0o777
    async with client("http://any.example", uds=str(path)) as web:
        assert "unix" == (await web.get("/")).text


@pytest.mark.parametrize(
    ("settings", "reason"),
    [
        ({"socket_user": "no-such-user"}, "no-such-user"),
        ({"tls_cert": "a", "tls_key": "b"}, "a, b"),
    ],
)
async def test_a_failed_start_leaves_no_socket(socket_path, settings, reason):
    """The error names the cause."""
    path = socket_path
    with pytest.raises(StartError, match=reason):
        await serve_http(
            APP, f"unix://{path}", "https://127.0.0.1:0", settings=HttpSettings(**settings)
        )
    assert not path.exists()


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ({"Host": "localhost:8500"}, 200),
        ({"Host": "[::1]:8500"}, 200),
        ({"Host": "consul.service.consul."}, 200),
        ({"Host": "other.example:8500"}, 403),
        ({"Host": "127.0.0.1.other.example"}, 403),
        ({"Host": "other.example", "Origin": "http://other.example"}, 403),
        ({"Host": "localhost:8500", "Origin": "http://localhost:8500"}, 200),
        ({"Host": "localhost:8500", "Origin": "http://localhost:3000"}, 403),
        ({"Origin": "null"}, 403),
        ({"Origin": "https://tools.example", "Sec-Fetch-Site": "cross-site"}, 200),
        ({"Sec-Fetch-Site": "cross-site", "Sec-Fetch-Dest": "script"}, 403),
        ({"Sec-Fetch-Site": "cross-site", "Sec-Fetch-Dest": "document"}, 200),
    ],
)
async def test_requests_of_foreign_web_pages_are_refused(nursery, headers, status):
    """Programs, the agent's own page, links to it and allowed sites pass."""
    port = await start(nursery, "127.0.0.1:0", allowed_origins=["https://tools.example"])
    async with client(f"http://127.0.0.1:{port}") as web:
        assert status == (await web.put("/", content=b"1", headers=headers)).status_code


@pytest.mark.parametrize(("allowed", "status"), [([], 200), (["*.Example"], 200), (["b.c"], 403)])
async def test_other_addresses_check_the_host_only_on_request(allowed, status):
    """Clients on other machines use names that the agent cannot know."""
    transport = httpx.ASGITransport(Guard(APP, HttpSettings(allowed_hosts=allowed)))
    async with httpx.AsyncClient(transport=transport) as web:
        response = await web.get("http://10.0.0.1/", headers={"Host": "registry.example"})
    assert status == response.status_code


@pytest.mark.usefixtures("loopback_addresses")
async def test_reads_and_writes_have_separate_limits(nursery):
    """Clients are distinguished by address, and heartbeats pass the common limit."""
    port = await start(nursery, "127.0.0.1:0", read_rate_per_client=0.001, write_rate=0.001)
    url = f"http://127.0.0.1:{port}"
    async with client(url) as first, client(url, local_address="127.0.0.2") as second:
        responses = [
            await ask("/") for ask in (first.get, first.get, second.get, first.put, second.put)
        ]
        responses.append(await second.put("/v1/session/renew/s"))

    assert [200, 429, 200, 200, 503, 200] == [response.status_code for response in responses]
    assert "read_rate_per_client" in responses[1].text
    assert 0 < int(responses[1].headers["Retry-After"]) <= 1000


@pytest.mark.parametrize(
    ("text", "name"),
    [
        ('https = "[::]:8501"', "tls_cert"),
        ("http = 8500", "http must be a string in quotes"),
        ('http = "[::]:1"\n[http_settings]\ntls_cert = "a"\ntls_key = "b"', "never uses TLS"),
        ('[http_settings]\ntls_client_ca = "a"', "tls_cert"),
        ("[http_settings]\nsocket_mode = 660", "socket_mode"),
        ("[http_settings]\nread_rate = 0", "read_rate"),
        ('[http_settings]\nallowed_hosts = ["a.example:80"]', "allowed_hosts"),
        ('[http_settings]\nallowed_origins = ["a.example"]', "allowed_origins"),
    ],
)
def test_settings_that_would_protect_nothing_are_refused(text, name):
    """The error names the setting."""
    with pytest.raises(ConfigError, match=name):
        parse_settings('name = "a"\n' + text)
