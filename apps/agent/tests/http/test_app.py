"""The routes, the missing features, and arbitrary input."""

from __future__ import annotations

import json
from pathlib import Path

import httpx
import pytest
import trio
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from catalog import AgentConfig, Catalog
from catalog._cluster.agent_info import MemberHealth
from catalog.errors import ConfigError
from catalog_agent.http.app import ROUTES, build_app
from catalog_agent.http.endpoint import Site
from catalog_agent.registry import open_agent

READS = (
    "agent/checks",
    "agent/members",
    "agent/metrics",
    "agent/self",
    "agent/services",
    "agent/version",
    "catalog/datacenters",
    "catalog/nodes",
    "catalog/services",
    "coordinate/datacenters",
    "coordinate/nodes",
    "event/list",
    "operator/autopilot/configuration",
    "operator/autopilot/health",
    "operator/autopilot/state",
    "operator/raft/configuration",
    "operator/usage",
    "query",
    "session/list",
    "status/leader",
    "status/peers",
)


async def test_every_read_returns_json(web):
    """A new agent has a response for all of them."""
    for path in READS:
        answer = await web.get(path)

        assert 200 == answer.status_code, (path, answer.text)
        assert "allow" == answer.headers["X-Consul-Default-ACL-Policy"]
        answer.json()


async def test_the_agent_describes_itself(web):
    """Clients expect these keys, and the leader that `status/leader` returns."""
    found = (await web.get("agent/self")).json()

    assert {"Config", "DebugConfig", "Coord", "Member", "Stats", "Meta", "xDS"} == set(found)
    assert {
        "Datacenter",
        "PrimaryDatacenter",
        "NodeName",
        "NodeID",
        "Revision",
        "Server",
        "Version",
        "BuildDate",
    } == set(found["Config"])
    assert (await web.get("status/leader")).json() == found["Stats"]["consul"]["leader_addr"]
    assert found["Member"] in (await web.get("agent/members")).json()


async def test_members_of_the_wan_pool_are_servers(web):
    """Their names contain the data centre."""
    assert ["n1.dc1"] == [
        member["Name"] for member in (await web.get("agent/members?wan=1")).json()
    ]


async def test_the_configuration_of_autopilot_can_be_changed(web):
    """`cas` prevents lost updates. A missing field gets its default."""
    path = "operator/autopilot/configuration"
    before = (await web.get(path)).json()
    assert (0, True, "10s") == (
        before["ModifyIndex"],
        before["CleanupDeadServers"],
        before["ServerStabilizationTime"],
    )

    assert (await web.put(f"{path}?cas=77", json={"CleanupDeadServers": False})).json() is False
    assert before == (await web.get(path)).json()
    changed = {"cleanupdeadservers": False, "ServerStabilizationTime": "1s", "MinQuorum": 3}
    assert (await web.put(f"{path}?cas=0", json=changed)).json() is True
    after = (await web.get(path)).json()
    assert (False, "1s", 3) == (
        after["CleanupDeadServers"],
        after["ServerStabilizationTime"],
        after["MinQuorum"],
    )
    assert after["ModifyIndex"] > 0
    assert (await web.put(path, json={})).json() is True
    assert (await web.get(path)).json()["CleanupDeadServers"] is True
    for nonsense in (
        {"MaxTrailingLogs": -1},
        {"LastContactThreshold": "soon"},
        {"RedundancyZoneTag": "zone"},
    ):
        assert 400 == (await web.put(path, json=nonsense)).status_code


async def test_the_thresholds_of_autopilot_are_ignored_with_a_warning(web, caplog):
    """The other fields take effect. Terraform sends the defaults, which cause no warning."""
    path, warning = "operator/autopilot/configuration", "MaxTrailingLogs are ignored"
    usual = {"LastContactThreshold": "200ms", "MaxTrailingLogs": 250}
    assert (await web.put(path, json=usual)).json() is True
    assert warning not in caplog.text

    changed = {"LastContactThreshold": "1s", "MaxTrailingLogs": 300, "MinQuorum": 3}
    assert (await web.put(path, json=changed)).json() is True

    assert warning in caplog.text
    assert (usual | {"MinQuorum": 3}).items() <= (await web.get(path)).json().items()


async def test_the_raft_configuration_has_the_servers(web):
    """Only existing ones can be removed."""
    (server,) = (await web.get("operator/raft/configuration")).json()["Servers"]

    assert ("n1", True, True) == (server["ID"], server["Leader"], server["Voter"])
    assert 400 == (await web.delete("operator/raft/peer")).status_code
    assert 400 == (await web.delete("operator/raft/peer?id=a&address=b")).status_code
    assert 500 == (await web.delete("operator/raft/peer?id=nobody")).status_code


async def test_force_leave_accepts_a_node_that_has_left(web, agent):
    """It has no effect then."""
    config = AgentConfig("c1", bind="127.0.0.1:0", join=[agent.address])
    async with open_agent(config) as other:
        await other.leave()
        answer = await web.put("agent/force-leave/c1?prune")

    assert (200, b"") == (answer.status_code, answer.content)


async def test_leave_responds_after_the_agent_has_left(agents, nursery, agent):
    """The caller may then kill the process, and the others do not see a failure."""
    other = await agents.start("c1", join=[agent.address])
    transport = httpx.ASGITransport(build_app(Site(other, "c1", "dc1")))
    async with httpx.AsyncClient(transport=transport, base_url="http://agent/v1/") as client:
        assert 200 == (await client.put("agent/leave")).status_code

    found = {member.name: member.health for member in await agent.members()}

    assert MemberHealth.LEFT is found["c1"]
    with trio.fail_after(60):
        await other.left.wait()


@pytest.mark.parametrize("kind", [ConfigError, ValueError])
async def test_reload_reports_an_invalid_configuration(web, kind):
    """Without a configuration file there is nothing to reload, which is no error."""
    assert 200 == (await web.put("agent/reload")).status_code

    async def reload() -> tuple[str, ...]:
        raise kind("a.toml: [[service]] needs a name")

    async with open_agent(AgentConfig.dev(bind="127.0.0.1:0"), reload=reload) as other:
        transport = httpx.ASGITransport(build_app(Site(other, "n1", "dc1")))
        async with httpx.AsyncClient(transport=transport, base_url="http://agent/v1/") as client:
            response = await client.put("agent/reload")

    assert 500 == response.status_code
    assert "[[service]] needs a name" in response.text


MISSING = [
    ("GET", "acl/tokens", 401, "ACL support disabled"),
    ("PUT", "acl/bootstrap", 401, "ACL support disabled"),
    ("PUT", "agent/token/default", 401, "ACL support disabled"),
    ("GET", "connect/ca/roots", 500, "Connect must be enabled"),
    ("PUT", "config", 500, "not supported"),
    ("GET", "peerings", 403, "peering is disabled"),
    ("PUT", "agent/force-leave/x", 400, "failed member 'x'"),
    ("PUT", "agent/force-leave/n1", 400, "failed member 'n1'"),
    ("GET", "operator/keyring", 500, ""),
    ("GET", "agent/monitor?loglevel=loud", 400, "loud"),
    ("GET", "nothing/here", 404, ""),
    ("PATCH", "kv/a", 405, "method PATCH not allowed"),
]


async def test_missing_features_have_consuls_errors(web):
    """Clients recognise these as features that are disabled."""
    for method, path, status, text in MISSING:
        answer = await web.request(method, path)

        assert status == answer.status_code, path
        assert text in answer.text


async def test_a_wrong_method_gets_the_allowed_ones(web):
    """OPTIONS returns them as well."""
    assert "OPTIONS,GET,PUT,DELETE" == (await web.patch("kv/a")).headers["Allow"]
    answer = await web.options("kv/a")
    assert (200, "OPTIONS,GET,PUT,DELETE") == (answer.status_code, answer.headers["Allow"])


async def test_the_keys_are_found_without_the_last_slash(web):
    """Consul redirects this path."""
    await web.put("kv/a", content=b"1")
    assert ["a"] == (await web.get("kv?keys", follow_redirects=True)).json()


async def test_the_root_path_exists(web):
    """Health checks of Consul itself use it."""
    assert 200 == (await web.get("http://agent/")).status_code


async def test_pretty_json_is_indented(web):
    """It is for people."""
    assert "\n    " in (await web.get("catalog/nodes?pretty")).text


class Silent:
    """An `AgentAccess` that refuses every call."""

    nursery = random = None
    is_remote = False

    def default_token(self) -> str:
        raise ValueError("asked")

    async def answer(self, _call: object) -> object:
        raise ValueError("asked")

    @property
    def servers(self) -> object:
        raise ValueError("asked")


FIELDS = """
ID Name Node Address Service Check Checks TTL Interval KV Verb Key Value Coord Vec Weights Meta
Tags Port Status LockDelay Behavior HTTP Header TaggedAddresses NodeChecks Template DNS
"""
PARAMETERS = """
index wait dc stale consistent cached max_stale filter near node-meta cas flags acquire recurse
keys separator raw enable passing tag pretty token limit id address format loglevel name
"""
VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=9),
    lambda inner: (
        st.lists(inner, max_size=3)
        | st.dictionaries(st.sampled_from(FIELDS.split()) | st.text(max_size=5), inner, max_size=4)
    ),
    max_leaves=8,
)
QUERIES = st.dictionaries(
    st.sampled_from(PARAMETERS.split()),
    st.text(max_size=8) | st.integers().map(str) | st.just("1s"),
    max_size=4,
)


@pytest.mark.long
@settings(max_examples=100, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(
    path=st.sampled_from(sorted(ROUTES.keys() - {"agent/monitor"})),  # which never ends
    part=st.text(min_size=1, max_size=9),
    method=st.sampled_from(("GET", "PUT", "POST", "DELETE")),
    query=QUERIES,
    body=st.binary(max_size=40) | VALUES.map(lambda value: json.dumps(value).encode()),
)
def test_no_request_causes_an_internal_error(path, part, method, query, body):
    """An exception of a handler would also leave the client."""
    url = path.split("{", maxsplit=1)[0] + ("" if "{" not in path else part)

    async def call() -> httpx.Response:
        site = Site(Catalog(Silent()), "n1", "dc1")  # type: ignore[arg-type]
        transport = httpx.ASGITransport(build_app(site))
        async with httpx.AsyncClient(transport=transport) as client:
            with trio.fail_after(5):
                return await client.request(
                    method,
                    httpx.URL("http://agent").join(f"/v1/{_quoted(url)}"),
                    params=query,
                    content=body,
                )

    answer = trio.run(call)

    assert answer.status_code in {200, 301, 308, 400, 401, 403, 404, 405, 413, 500}
    if answer.status_code == 500:
        assert "internal error" not in answer.text


def _quoted(url: str) -> str:
    return "".join(f"%{byte:02x}" if byte != 0x2F else "/" for byte in url.encode())


async def test_the_probe_of_the_kubernetes_manifest_is_the_servers_readiness(web, monkeypatch):
    """A read would also succeed at a server whose vote does not count."""
    manifest = (Path(__file__).parents[2] / "deploy" / "kubernetes.yaml").read_text()
    assert "httpGet: {path: /v1/status/ready," in manifest
    await web.get("catalog/nodes")
    assert 200 == (await web.get("status/ready")).status_code

    monkeypatch.setattr("quorum._core.extensions.readiness.vote_counts", lambda _state: False)
    response = await web.get("status/ready")
    assert (503, "its vote does not count yet") == (response.status_code, response.json()["Why"])


def test_the_kubernetes_manifest_has_what_the_profile_restricted_requires():
    """See https://kubernetes.io/docs/concepts/security/pod-security-standards/."""
    manifest = (Path(__file__).parents[2] / "deploy" / "kubernetes.yaml").read_text()
    assert {
        "runAsNonRoot: true",
        "seccompProfile: {type: RuntimeDefault}",
        "allowPrivilegeEscalation: false",
        "capabilities: {drop: [ALL]}",
    } <= set(map(str.strip, manifest.splitlines()))
    assert not [word for word in ("hostPath", "hostPort", "hostNetwork") if word in manifest]
