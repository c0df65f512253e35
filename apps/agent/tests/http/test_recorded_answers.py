"""Requests whose expected answers were recorded from Consul 1.7.3."""

from __future__ import annotations

import base64
import json
import tarfile
from hashlib import sha256
from io import BytesIO

import httpx
import pytest
import trio

from catalog_agent.http.app import build_app
from catalog_agent.http.endpoint import Site
from quorum._cli.app import main as quorum_main

NODE_ID = "11111111-2222-3333-4444-555555555555"


async def put(web, path, body=None):
    answer = await web.put(path, json=body)
    assert 200 == answer.status_code, answer.text
    return answer


async def get(web, path):
    return (await web.get(path)).json()


async def register(web, node="Host1", service="Orders", check="Up", **fields):
    body = {"Node": node, "Address": "127.0.0.2", "Service": {"Service": service}, **fields}
    check = {"CheckID": check, "Name": "up", "ServiceID": service, "Status": "passing"}
    await put(web, "catalog/register", body | {"Check": check})


async def test_names_are_found_in_any_case(web):
    """This holds for services, nodes and prepared queries; results have the stored spelling."""
    await register(web)
    await put(web, "session/create", {"Node": "HOST1", "Checks": []})
    await web.post("query", json={"Name": "Find", "Service": {"Service": "orders"}})

    for path in (
        "health/service/orders",
        "catalog/service/ORDERS",
        "health/checks/orders",
        "health/node/host1",
        "session/node/host1",
    ):
        assert 1 == len(await get(web, path)), path
    assert ["Orders"] == list((await get(web, "catalog/node/host1"))["Services"])
    assert 1 == len((await get(web, "query/find/execute"))["Nodes"])


async def test_names_are_case_insensitive_in_updates_and_deletions(web):
    """Only the list of services shows each spelling."""
    await register(web)
    await register(web, "host1", "orders", "up")
    await register(web, "host2", "ORDERS")
    await put(web, "session/create", {"Node": "host1", "Checks": []})

    assert 2 == len(await get(web, "health/checks/Orders"))
    assert {"ORDERS", "orders"} == (await get(web, "catalog/services")).keys() - {"consul"}
    await put(web, "catalog/deregister", {"Node": "HOST1", "CheckID": "UP"})
    assert [] == await get(web, "health/node/Host1")
    await put(web, "catalog/deregister", {"Node": "HOST2", "ServiceID": "orders"})
    assert 1 == len(await get(web, "catalog/service/orders"))
    await put(web, "catalog/deregister", {"Node": "HOST1"})
    assert [] == await get(web, "catalog/service/orders") == await get(web, "session/list")


@pytest.mark.parametrize("replication", ["raft", "gossip"])
async def test_readers_wait_for_a_service_in_any_case(web, agent, replication):
    """Blocking queries and subscriptions wake when it is registered in another spelling."""
    index = (await web.get("health/service/ORDERS")).headers["X-Consul-Index"]
    body = {"Name": "Orders", "Replication": replication}
    async with agent.subscribe("oRders") as changes, trio.open_nursery() as nursery:
        await anext(changes)
        nursery.start_soon(put, web, "agent/service/register", body)
        with trio.fail_after(20):
            assert 1 == len(await get(web, f"health/service/ORDERS?index={index}"))
            while not changes.view.instances:
                await anext(changes)
    assert "Orders" in await get(web, "catalog/services")


async def test_a_node_is_found_by_its_id(web):
    """The beginning of the ID is enough."""
    await register(web, ID=NODE_ID)

    for path in (f"node/{NODE_ID}", "node/1111", f"node-services/{NODE_ID}"):
        assert "Host1" == (await get(web, f"catalog/{path}"))["Node"]["Node"]
    assert await get(web, "catalog/node/2222") is None


async def test_tags_that_others_may_override_follow_the_last_writer(web):
    """A registration sets them; other changes of the agent leave them as they are."""

    async def tags():
        return (await get(web, "catalog/service/db"))[0]["ServiceTags"]

    own = {"Name": "db", "EnableTagOverride": True}
    for tag in ("primary", "replica"):
        await put(web, "agent/service/register", own | {"Tags": [tag]})
        assert [tag] == await tags()
    other = {"Node": "n1", "SkipNodeUpdate": True, "Service": own | {"Tags": ["other"]}}
    await put(web, "catalog/register", other)
    await put(web, "agent/service/register", {"Name": "shop", "EnableTagOverride": True})
    await put(web, "agent/service/maintenance/db?enable=true")
    assert ["other"] == await tags()
    await put(web, "agent/service/register", own | {"Tags": ["replica"]})
    assert ["replica"] == await tags()


async def test_an_oversized_transaction_gets_consuls_error_text(web):
    """OpenTofu splits its state only after these words."""
    for sizes in ([530_000], [270_000, 270_000]):
        values = [base64.b64encode(bytes(size)).decode() for size in sizes]
        steps = [{"KV": {"Verb": "set", "Key": "k", "Value": value}} for value in values]
        answer = await web.put("txn", json=steps)

        assert (413, True) == (answer.status_code, "too large" in answer.text)


async def test_an_absent_key_does_not_have_the_index_0(web):
    """`check-not-exists` is the verb for that."""
    answer = await web.put("txn", json=[{"KV": {"Verb": "check-index", "Key": "k", "Index": 0}}])

    assert 409 == answer.status_code


async def test_something_absent_cannot_be_deleted_by_its_index(web):
    """This holds for nodes, services and checks."""
    steps = [
        {"Node": {"Verb": "delete-cas", "Node": {"Node": "x"}}},
        {"Service": {"Verb": "delete-cas", "Node": "n1", "Service": {"ID": "s"}}},
        {"Check": {"Verb": "delete-cas", "Check": {"Node": "n1", "CheckID": "c"}}},
    ]
    answer = await web.put("txn", json=steps)

    assert [0, 1, 2] == [error["OpIndex"] for error in answer.json()["Errors"]]


async def test_replacing_the_checks_of_a_service_ends_its_maintenance(web):
    """The maintenance is one of its checks."""
    await put(web, "agent/service/register", {"Name": "shop"})
    await put(web, "agent/service/maintenance/shop?enable=true")
    await put(web, "agent/service/register?replace-existing-checks=true", {"Name": "shop"})

    assert {} == await get(web, "agent/checks")


async def test_a_snapshot_is_an_archive_with_checksums(web):
    """`consul snapshot save` checks this form. The archive can be restored."""
    await web.put("kv/a", content=b"1")
    answer = await web.get("snapshot")
    with tarfile.open(fileobj=BytesIO(answer.content)) as archive:
        files = {member.name: archive.extractfile(member).read() for member in archive}
    await web.delete("kv/a")

    assert ["meta.json", "state.bin", "SHA256SUMS"] == list(files)
    sums = [f"{sha256(files[name]).hexdigest()}  {name}" for name in ("meta.json", "state.bin")]
    assert sums == files["SHA256SUMS"].decode().splitlines()
    assert len(files["state.bin"]) == json.loads(files["meta.json"])["Size"]
    assert 200 == (await web.put("snapshot", content=answer.content)).status_code
    assert "1" == (await web.get("kv/a?raw")).text


async def test_quorum_backup_restore_says_how_to_unpack_a_snapshot(web, tmp_path, capsys):
    """It does not call the archive damaged, and the extracted file is restored."""

    async def restore(file):
        options = [str(tmp_path / "drill"), "--name=drill", "--cluster=default", "--copy"]
        return await trio.to_thread.run_sync(
            quorum_main, ["backup", "restore", str(file), *options]
        )

    archive = tmp_path / "nightly.snap"
    archive.write_bytes((await web.get("snapshot")).content)

    assert 1 == await restore(archive)
    assert "`tar -xzf FILE state.bin`" in capsys.readouterr().err
    await trio.run_process(["tar", "-xzf", archive, "state.bin"], cwd=tmp_path)
    assert 0 == await restore(tmp_path / "state.bin")


async def test_the_agent_shows_its_version_and_its_dns_port(agent):
    """Nomad reads both."""
    app = build_app(Site(agent, "n1", "dc1", dns_address=("127.0.0.1", 8600)))
    async with httpx.AsyncClient(transport=httpx.ASGITransport(app)) as client:
        own = await get(client, "http://agent/v1/agent/self")

    assert own["Config"]["Version"] + ":" == own["Member"]["Tags"]["build"]
    assert 8600 == own["DebugConfig"]["DNSPort"]
    assert ["tcp://127.0.0.1:8600", "udp://127.0.0.1:8600"] == own["DebugConfig"]["DNSAddrs"]


async def test_the_health_of_a_local_service_can_be_plain_text(web):
    """Maintenance is a state of its own, and an unknown service has the usual form."""
    await put(web, "agent/service/register", {"Name": "shop"})
    path, text = "agent/health/service", {"Accept": "text/plain"}

    assert "passing" == (await web.get(f"{path}/name/shop", headers=text)).text
    await put(web, "agent/maintenance?enable=true")
    answer = await web.get(f"{path}/id/shop?format=text")
    assert (503, "maintenance") == (answer.status_code, answer.text)
    unknown = {"AggregatedStatus": "critical", "Service": None, "Checks": None}
    assert unknown == await get(web, f"{path}/id/x")
    assert "ServiceName x Not Found" == (await web.get(f"{path}/name/x", headers=text)).text


async def test_an_agent_adds_tagged_addresses_to_a_service_with_an_ip_address(web):
    """The service's own tagged addresses are kept."""
    own, wan = {"Address": "10.0.0.1", "Port": 80}, {"Address": "1.1.1.1", "Port": 1}
    await put(web, "agent/service/register", own | {"Name": "a", "TaggedAddresses": {"wan": wan}})

    expected = {"lan_ipv4": own, "wan": wan, "wan_ipv4": own}
    assert expected == (await get(web, "agent/service/a"))["TaggedAddresses"]
    assert expected == (await get(web, "catalog/service/a"))[0]["ServiceTaggedAddresses"]


async def test_a_long_lock_delay_is_accepted(web):
    """It lasts for 60 seconds."""
    await register(web)
    await put(web, "session/create", {"Node": "Host1", "Checks": [], "LockDelay": "90s"})


async def test_a_lock_delay_takes_precedence_over_other_errors(web):
    """Only for other keys the session is an error."""
    session = (await put(web, "session/create")).json()["ID"]
    await put(web, f"kv/a?acquire={session}")
    await put(web, f"session/destroy/{session}")

    assert (await put(web, f"kv/a?acquire={session}")).json() is False
    assert 500 == (await web.put(f"kv/b?acquire={session}")).status_code
    other = (await put(web, "session/create")).json()["ID"]
    steps = [{"Verb": "get", "Key": "b"}, {"Verb": "lock", "Key": "a", "Session": other}]
    answer = await web.put("txn", json=[{"KV": step} for step in steps])
    assert [1] == [error["OpIndex"] for error in answer.json()["Errors"]]


async def test_a_node_is_known_by_its_id(web):
    """After a new name, consumers get its instance only once."""
    node = {"ID": "11111111-2222-4333-8444-555555555555", "Address": "127.0.0.2"}
    for name in ("before", "before", "after"):
        await web.put("catalog/register", json={**node, "Node": name, "Service": {"Service": "lp"}})
        assert [name] == [entry["Node"] for entry in (await web.get("catalog/service/lp")).json()]
