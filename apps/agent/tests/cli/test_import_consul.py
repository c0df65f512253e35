"""`catalog import-consul`, with recorded answers of Consul 1.7.3 (status and body, by path)."""

from __future__ import annotations

import json
from collections import Counter
from functools import partial
from pathlib import Path

import httpx
import pytest
import trustme
from attrs import evolve
from starlette.responses import Response

from catalog import Denied, Status
from catalog._cluster.config.access import AccessConfig
from catalog._registry.access.part import Tokens
from catalog.testing import open_cluster
from catalog_agent.cli import main
from catalog_agent.cli.connection import Local
from catalog_agent.cli.consul import ITEMS_MAX, Consul, open_consul
from catalog_agent.cli.import_consul import Copy
from catalog_agent.exit_status import Failure
from catalog_agent.features.queries import QueryExecution
from catalog_agent.http.server import serve_http
from catalog_agent.http.settings import HttpSettings
from catalog_agent.registry import AgentRegistry, add_features

SECRET = "22222222-2222-2222-2222-222222222222"
ALL = {"policies": 1, "roles": 1, "tokens": 4, "nodes": 2, "queries": 2, "keys": 4}


@pytest.fixture
def answers(monkeypatch):
    """The recorded answers, which all HTTP requests get. The token that expires is still valid."""
    recorded = Path(__file__).with_name("consul-1.7.3.json").read_text()
    expiry = '"ExpirationTime": "'
    answers = json.loads(recorded.replace(f"{expiry}2026", f"{expiry}2126"))

    async def answer(_transport, request: httpx.Request) -> httpx.Response:
        status, body = answers[request.url.raw_path.decode()]
        if callable(body):
            status, body = body(json.loads(request.content))
        return httpx.Response(status, json=body)

    monkeypatch.setattr(httpx.AsyncHTTPTransport, "handle_async_request", answer)
    return answers


@pytest.fixture
async def node(autojump_clock):
    """A registry with access control."""
    acl = AccessConfig(enabled=True, default_policy="deny", initial_management="root", agent="root")
    async with open_cluster(
        AgentRegistry,
        application=add_features,
        servers=1,
        clients=0,
        configure=lambda config: evolve(config, acl=acl),
    ) as cluster:
        yield cluster.nodes["s1"]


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
        count = len(answers["/v1/kv/?keys"][1])
        assert not count or f"keys: {count} of {count}" in progress
        return json.loads(output) | {"status": copy.status}

    return run


async def test_data_and_tokens_work_as_they_did_in_consul(autojump_clock, run, node, root):
    """What cannot be copied is listed."""
    report = await run()

    assert ALL == report["copied"]
    omitted = [entry["kind"] for entry in report["omitted"]]
    assert ["intentions", "locks", "nodes", "queries", "sessions"] == omitted
    assert ["legacy" in entry["why"] for entry in report["failed"]] == [True]
    assert 1 == report["status"]
    assert b"\x00\xff\x80" == (await root.get("bin/a b?ä")).value
    app = node.with_token(SECRET)
    assert f"{SECRET[:-1]}0" == (await app.read(Tokens.inspect)).token.accessor
    assert 2**64 - 1 == (await app.get("app/config")).flags
    with pytest.raises(Denied):
        await app.get("leader")
    (instance,) = (await root.call(QueryExecution.execute, "nearest-db")).value.instances
    assert ("10.0.0.7", Status.WARNING) == (instance.address, instance.status)
    assert {"db-up", "ping"} == {check.id for check in instance.all_checks}


async def test_only_differences_are_written_and_none_in_a_dry_run(autojump_clock, run, root):
    tokens = await root.read(Tokens.tokens)
    assert ALL == (await run(dry_run=True))["copied"]
    assert (None, tokens) == (await root.get("leader"), await root.read(Tokens.tokens))
    await run()
    await root.put("leader", b"other")

    assert dict.fromkeys(ALL, 0) | {"keys": 1} == (await run())["copied"]
    assert ALL == (await run())["unchanged"]


async def test_an_import_fails_if_verification_reads_other_data(
    autojump_clock, run, root, monkeypatch
):
    """Here each key is lost after it was written."""

    async def forget(_key):
        return None

    monkeypatch.setattr(root, "get", forget)
    assert 4 == [entry["kind"] for entry in (await run())["failed"]].count("keys")


async def test_a_consul_without_access_control_is_copied(autojump_clock, run, answers):
    """It refuses all requests about tokens."""
    answers |= {path: (401, "ACL support disabled") for path in answers if "/acl/" in path}

    assert {"nodes": 2, "queries": 2, "keys": 4} == (await run())["copied"]


async def test_keys_are_read_in_transactions_that_consul_accepts(autojump_clock, run, answers):
    """One key is deleted meanwhile. The name of another is not UTF-8, which is a failure."""
    keys = [f"key/{number}" for number in range(ITEMS_MAX + 2)]
    missing = ["deleted", "not\N{REPLACEMENT CHARACTER}text"]

    def transaction(operations):
        names = [operation["KV"]["Key"] for operation in operations]
        assert len(names) <= 64
        errors = [
            {"OpIndex": at, "What": f'key "{name}" doesn\'t exist'}
            for at, name in enumerate(names)
            if name in missing
        ]
        rows = [{"KV": {"Key": name, "Flags": 0, "Value": None}} for name in names]
        return (409, {"Errors": errors}) if errors else (200, {"Results": rows})

    answers |= {"/v1/kv/?keys": (200, missing + keys), "/v1/txn": (200, transaction)}
    report = await run()

    assert len(keys) == report["copied"]["keys"]
    listed = report["omitted"], report["failed"]
    assert missing == [
        entry["name"] for some in listed for entry in some if entry["kind"] == "keys"
    ]


async def test_an_invalid_row_does_not_stop_the_import(autojump_clock, run, answers):
    """Here a query has a field of a later Consul."""
    answers["/v1/query"][1][1]["Service"]["Peer"] = "other"
    report = await run()

    assert ALL | {"queries": 1} == report["copied"]
    assert "Service.Peer is not supported" in report["failed"][0]["why"]


async def test_consul_is_reached_with_tls_and_a_client_certificate(nursery, tmp_path):
    """An error says what is wrong with the certificate."""
    authority, ca, own = trustme.CA(), tmp_path / "ca.pem", tmp_path / "own.pem"
    authority.cert_pem.write_to_path(ca)
    authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(own)
    serve = partial(serve_http, settings=HttpSettings(tls_cert=own, tls_key=own, tls_client_ca=ca))
    _, port = await nursery.start(
        serve, Response("ACL support disabled", 401), "https://127.0.0.1:0"
    )

    async def connect(trusted, certificate) -> None:
        async with open_consul(f"127.0.0.1:{port}", None, trusted, certificate, certificate):
            pass

    await connect(ca, own)
    with pytest.raises(Failure, match="--consul-cert"):
        await connect(ca, None)
    with pytest.raises(Failure, match="certificate verify failed"):
        await connect(None, own)


@pytest.mark.parametrize("holder", ["nobody", SECRET])
def test_a_token_that_may_not_see_everything_is_refused(answers, holder, capsys):
    """Consul would silently leave out keys."""
    suffix = f" as {holder}"
    answers |= {
        path.removesuffix(suffix): answer for path, answer in answers.items() if suffix in path
    }

    assert 1 == main(["import-consul", "--from", "consul:8500"])
    assert "global-management" in capsys.readouterr().err


async def test_a_repeated_import_names_all_that_was_deleted_in_consul(
    autojump_clock, run, answers, root
):
    """It deletes none of it, and exits with 7. The first import does not even name its token."""
    assert [] == (await run())["only_here"]
    for path in ("acl/tokens", "acl/roles", "acl/policies", "catalog/nodes", "query", "kv/?keys"):
        answers[f"/v1/{path}"] = (
            200,
            [entry for entry in answers[f"/v1/{path}"][1] if "anonymous" in str(entry).lower()],
        )
    await root.put("born-here", b"")

    last = await run()

    lost = Counter(entry["kind"] for entry in last["only_here"])
    assert ([], 7) == (last["failed"], last["status"])
    assert ALL | {"tokens": 3, "keys": 5} == lost
    assert await root.get("leader") is not None


async def test_lost_services_and_checks_of_a_remaining_node_are_named(autojump_clock, run, answers):
    """They would stay healthy forever, because nobody updates them."""
    await run()
    for path, (_, body) in answers.items():
        if path.startswith("/v1/catalog/node/"):
            body["Services"] = None
    checks = answers["/v1/health/state/any"][1]
    checks[:] = [check for check in checks if check["CheckID"] != "ping"]

    lost = (await run())["only_here"]

    assert {"services", "checks"} == {entry["kind"] for entry in lost}
    assert [True] == [
        entry["name"].endswith("/ping") for entry in lost if entry["kind"] == "checks"
    ]


async def test_an_ephemeral_key_is_not_imported(autojump_clock, run, answers, root):
    """Here it would have no session, and stay forever."""
    answers["/v1/session/list"][1][0]["Behavior"] = "delete"
    report = await run()

    assert ["leader"] == [entry["name"] for entry in report["omitted"] if entry["kind"] == "keys"]
    assert await root.get("leader") is None
