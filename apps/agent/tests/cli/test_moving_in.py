"""'Moving in from 0.5' of docs/production.md, with the real release from this repository."""

from __future__ import annotations

import shutil
import sys
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

import httpx
import pytest
import trio
from attrs import evolve

from catalog import AccessConfig, AgentConfig, PermissionDenied, StartError
from catalog._registry.access.part import Tokens
from catalog_agent.cli import main
from catalog_agent.registry import open_agent
from quorumkit import free_ports
from tests.compatibility.releases import unpack_release

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(sys.platform == "win32", reason="the old agents are stopped with SIGTERM"),
]

PATIENCE_SECONDS = 180
OLD_ROOT, NEW_ROOT = "old-root", "new-root"
ACL = f'[acl]\nenabled = true\ndefault_policy = "deny"\ninitial_management = "{OLD_ROOT}"\n'


@pytest.fixture
def start_old(tmp_path: Path):
    """Run an agent of the old release during a block; yield a function for its HTTP API."""
    old = unpack_release(tmp_path / "release", "0.5.0")

    @asynccontextmanager
    async def start_old(name: str, port: int, http: int, settings: str):
        path = tmp_path / f"{name}.toml"
        path.write_text(
            f'name = "{name}"\nbind = "127.0.0.1:{port}"\nhttp = "127.0.0.1:{http}"\n'
            f'data_dir = "{tmp_path / name}"\n{settings}\n{ACL}'
        )
        line = [sys.executable, "-m", "catalog_agent", "agent", "--config", path]
        run = partial(trio.run_process, line, env=old.environment)
        client = httpx.AsyncClient(base_url=f"http://127.0.0.1:{http}/v1/", trust_env=False)

        async def put(path: str, token: str = OLD_ROOT, **content):
            headers = {"X-Consul-Token": token}
            response = await client.put(path, headers=headers, timeout=PATIENCE_SECONDS, **content)
            assert response.is_success, response.text
            return response.json() if response.content else None

        async with client, trio.open_nursery() as nursery:
            process = await nursery.start(run)
            while True:
                await trio.sleep(0.2)
                with suppress(httpx.TransportError, AssertionError):
                    await put("kv/started", content=b"")
                    break
            yield put
            process.terminate()

    return start_old


async def fill(put) -> tuple[dict[str, Any], dict[str, Any]]:
    """Write one item of each kind to the old cluster; return the tokens of a service and a node."""
    await put("kv/app/config?flags=7", content=b"\x00\xff")
    await put("acl/policy", json={"Name": "app", "Rules": 'key_prefix "app/" { policy = "read" }'})
    await put("acl/role", json={"Name": "team", "Policies": [{"Name": "app"}]})
    service = {"Service": "db", "Port": 5432, "Tags": ["primary"]}
    check = {"CheckID": "up", "Name": "up", "ServiceID": "db", "Status": "warning"}
    node = {"Node": "external", "Address": "10.0.0.7", "Service": service, "Check": check}
    await put("catalog/register", json=node)
    web = {"Roles": [{"Name": "team"}], "ServiceIdentities": [{"ServiceName": "web"}]}
    c1 = {"NodeIdentities": [{"NodeName": "c1", "Datacenter": "dc1"}]}
    return await put("acl/token", json=web), await put("acl/token", json=c1)


async def test_keys_services_and_tokens_of_the_previous_release_move_in(
    start_old, tmp_path, monkeypatch, capsys, eventually
):
    """Applications and agents keep their secrets, and agents bring their own services."""
    s1, s1_http, c1, c1_http, new_port = free_ports(5)
    acl = AccessConfig(enabled=True, default_policy="deny", initial_management=NEW_ROOT)
    dev = AgentConfig.dev(name="s1", bind=f"127.0.0.1:{new_port}")
    server = evolve(dev, cluster="new", data_dir=tmp_path / "new", acl=acl)
    client = AgentConfig(
        "c1", bind="127.0.0.1:0", cluster="new", join=server.bind, data_dir=tmp_path / "c1", acl=acl
    )
    monkeypatch.setenv("CONSUL_HTTP_TOKEN", OLD_ROOT)
    monkeypatch.setenv("CATALOG_TOKEN", NEW_ROOT)
    line = ["import-consul", "--from", f"127.0.0.1:{s1_http}", "--agent", server.bind]

    async def finds(agent, name: str) -> bool:
        found = await agent.with_token(NEW_ROOT).lookup(name, healthy=False)
        return bool(found.instances)

    with trio.fail_after(PATIENCE_SECONDS):
        async with (
            start_old("s1", s1, s1_http, "server = true\nbootstrap_expect = 1") as put,
            open_agent(server) as new,
        ):
            web, node = await fill(put)
            await put("agent/service/register", json={"Name": "mail"})
            async with start_old("c1", c1, c1_http, f'join = "127.0.0.1:{s1}"') as put_at_client:
                await put_at_client("agent/token/agent", json={"Token": node["SecretID"]})
                service = {"Name": "web", "Port": 80, "Check": {"TTL": "600s"}}
                await put_at_client("agent/service/register", web["SecretID"], json=service)
                await new.wait_leader()
                status = await trio.to_thread.run_sync(main, line)
                assert 0 == status, capsys.readouterr()
                assert not await finds(new, "web")

            async with open_agent(client) as moved:
                await eventually(partial(finds, new, "web"))
                app = moved.with_token(web["SecretID"])
                config = await app.get("app/config")
                assert (b"\x00\xff", 7) == (config.value, config.flags)
                with pytest.raises(PermissionDenied):
                    await app.get("started")
                assert web["AccessorID"] == (await app.read(Tokens.inspect)).token.accessor
                (db,) = (await app.lookup("db", healthy=False)).instances
                assert ("10.0.0.7", 5432, "warning") == (
                    db.address,
                    db.service.port,
                    db.status.value,
                )
                await app.heartbeat("web")

        shutil.copy(tmp_path / "s1" / "registrations", tmp_path / "new")
        async with open_agent(server) as new:
            await new.wait_leader()
            await eventually(partial(finds, new, "mail"))

    with pytest.raises(StartError, match=r"release 0\.5.*`catalog import-consul --from"):
        async with open_agent(evolve(server, cluster="default", data_dir=tmp_path / "s1")):
            pass
