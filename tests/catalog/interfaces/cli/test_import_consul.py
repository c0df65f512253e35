"""`catalog import-consul`, with recorded answers of Consul 1.7.3 (status and body, by path)."""

from __future__ import annotations

import json
from pathlib import Path

import httpx
import pytest
from attrs import evolve

from catalog import STANDARD, PermissionDenied, Status
from catalog.api import ScopedCatalog
from catalog.config.access import AccessConfig
from catalog.features.acl.requests import ResolveToken, Tokens
from catalog.interfaces.cli import main
from catalog.interfaces.cli.connection import Local
from catalog.interfaces.cli.consul import Consul
from catalog.interfaces.cli.import_consul import Copy
from catalog.testing import open_cluster

SECRET = "22222222-2222-2222-2222-222222222222"
ALL = {"policies": 1, "roles": 1, "tokens": 4, "nodes": 2, "queries": 2, "keys": 4}


@pytest.fixture
def answers(monkeypatch):
    """The recorded answers, which all HTTP requests get."""
    answers = json.loads(Path(__file__).with_name("consul-1.7.3.json").read_text())

    async def answer(_transport, request: httpx.Request) -> httpx.Response:
        status, body = answers[request.url.raw_path.decode()]
        return httpx.Response(status, json=body)

    monkeypatch.setattr(httpx.AsyncHTTPTransport, "handle_async_request", answer)
    return answers


@pytest.fixture
async def node(autojump_clock):
    """A registry with access control."""
    acl = AccessConfig(enabled=True, default_policy="deny", initial_management="root", agent="root")
    async with open_cluster(
        *STANDARD, servers=1, clients=0, configure=lambda config: evolve(config, acl=acl)
    ) as cluster:
        yield ScopedCatalog(cluster.nodes["s1"])


@pytest.fixture
def root(node):
    """The same, for its management token."""
    return node.with_token("root")


@pytest.fixture
def run(answers, root, capsys):
    """Run an import; return its report."""

    async def run(*, dry_run: bool = False):
        async with httpx.AsyncClient(base_url="http://consul", verify=False) as http:
            consul = Consul(http)
            await consul.check_token()
            copy = Copy(root, consul, dry_run=dry_run)
            await copy.run()
        copy.show(Local(json=True))
        output, progress = capsys.readouterr()
        assert "keys: 4 of 4" in progress
        return json.loads(output)

    return run


async def test_data_and_tokens_work_as_they_did_in_consul(autojump_clock, run, node, root):
    """What cannot be copied is listed."""
    report = await run()

    assert ALL == report["copied"]
    omitted = [one["kind"] for one in report["omitted"]]
    assert ["intentions", "locks", "nodes", "queries", "sessions"] == omitted
    assert ["legacy" in one["why"] for one in report["failed"]] == [True]
    assert b"\x00\xff\x80" == (await root.get("bin/a b?ä")).value
    app = node.with_token(SECRET)
    assert f"{SECRET[:-1]}0" == (await app.ask(ResolveToken())).token.accessor
    assert 2**64 - 1 == (await app.get("app/config")).flags
    with pytest.raises(PermissionDenied):
        await app.get("leader")
    (instance,) = (await root.execute_query("nearest-db")).instances
    assert ("10.0.0.7", Status.WARNING) == (instance.address, instance.status)
    assert {"db-up", "ping"} == {one.id for one in instance.all_checks}


async def test_only_differences_are_written_and_none_in_a_dry_run(autojump_clock, run, root):
    """So the import can be repeated."""
    tokens = await root.read(Tokens())
    assert ALL == (await run(dry_run=True))["copied"]
    assert (None, tokens) == (await root.get("leader"), await root.read(Tokens()))
    await run()
    await root.put("leader", b"other")

    assert dict.fromkeys(ALL, 0) | {"keys": 1} == (await run())["copied"]
    assert ALL == (await run())["unchanged"]


async def test_a_copy_that_reads_differently_is_a_failure(autojump_clock, run, root, monkeypatch):
    """Here each key is lost after it was written."""
    read = root.read

    async def forget(query):
        return None if hasattr(query, "key") else await read(query)

    monkeypatch.setattr(root, "read", forget)
    assert 4 == [one["kind"] for one in (await run())["failed"]].count("keys")


@pytest.mark.parametrize("holder", ["nobody", SECRET])
def test_a_token_that_may_not_see_everything_is_refused(answers, holder, capsys):
    """Consul would silently leave out keys."""
    suffix = f" as {holder}"
    answers |= {path.removesuffix(suffix): one for path, one in answers.items() if suffix in path}

    assert 1 == main(["import-consul", "--from", "consul:8500"])
    assert "global-management" in capsys.readouterr().err
