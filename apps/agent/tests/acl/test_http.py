"""Consul's endpoints for access control, with the answers that its clients compare."""

from __future__ import annotations

import httpx
import pytest

from catalog._cluster.config.access import AccessConfig
from catalog_agent.http.app import build_app
from catalog_agent.http.endpoint import Site

ANONYMOUS = "00000000-0000-0000-0000-000000000002"
MANAGEMENT = "00000000-0000-0000-0000-000000000001"
ACCESSOR = "00000000-DEAD-BEEF-0000-000000000000"
IMPLICIT = ". The anonymous token is used implicitly when a request does not specify a token."


@pytest.fixture
async def web(agent, acl):
    """A client without a token."""
    site = Site(agent, "n1", "dc1", acl.default_policy)
    transport = httpx.ASGITransport(build_app(site))
    async with httpx.AsyncClient(transport=transport, base_url="http://agent/v1/") as client:
        yield client


@pytest.fixture
def root(web):
    """A client with the management token."""
    return httpx.AsyncClient(
        transport=web._transport,
        base_url="http://agent/v1/",
        headers={"X-Consul-Token": "root"},
    )


async def put(client, path, **body):
    answer = await client.put(path, json=body)
    assert answer.status_code == 200, answer.text
    return answer.json()


@pytest.mark.parametrize("secret", ["", "anonymous"])
@pytest.mark.parametrize(
    ("method", "path"),
    [
        ("GET", "acl/tokens"),
        ("PUT", "acl/token"),
        ("GET", f"acl/token/{ANONYMOUS}"),
        ("PUT", f"acl/token/{ANONYMOUS}"),
        ("DELETE", f"acl/token/{ANONYMOUS}"),
        ("PUT", f"acl/token/{ANONYMOUS}/clone"),
        ("GET", "acl/roles"),
        ("GET", "acl/policies"),
        ("GET", "snapshot"),
        ("PUT", "snapshot"),
        ("PUT", "agent/token/default"),
    ],
)
async def test_tokens_and_snapshots_are_closed_to_anonymous_callers(web, method, path, secret):
    """The status is 403, from which clients learn the reason."""
    headers = {"X-Consul-Token": secret} if secret else {}
    answer = await web.request(method, path, json={}, headers=headers)

    assert answer.status_code == 403, answer.text
    assert answer.text.startswith("Permission denied: anonymous token lacks permission")


async def test_a_denial_has_the_same_text_as_in_consul(web):
    """The Go client's tests compare them letter by letter."""
    answer = await web.get("acl/tokens")

    assert (
        answer.text == f"Permission denied: anonymous token lacks permission 'acl:read'{IMPLICIT}"
    )
    assert answer.headers["X-Consul-Default-ACL-Policy"] == "deny"


async def test_a_token_is_taken_from_the_parameter_or_either_header(web):
    """The parameter takes precedence, as in Consul."""
    path = "acl/token/self"
    bearer, header = {"Authorization": "Bearer root"}, {"X-Consul-Token": "root"}

    for answer in (
        await web.get(path, params={"token": "root"}, headers={"X-Consul-Token": "wrong"}),
        await web.get(path, headers=header),
        await web.get(path, headers=bearer),
    ):
        assert answer.json()["Description"] == "Initial Management Token"


async def test_at_first_there_are_two_tokens_with_their_secrets(root):
    """Reading them shows the secrets to those who may write them."""
    found = {token["SecretID"]: token for token in (await root.get("acl/tokens")).json()}

    assert set(found) == {"root", "anonymous"}
    assert found["anonymous"]["AccessorID"] == ANONYMOUS
    assert found["root"]["Policies"] == [{"ID": MANAGEMENT, "Name": "global-management"}]


async def test_a_token_round_trips(root):
    """The case of its IDs is kept, and links may be given by name."""
    created = await put(
        root,
        "acl/token",
        AccessorID=ACCESSOR,
        SecretID="00000000-A5A5-0000-0000-000000000000",
        Description="some token!",
        Policies=[{"Name": "global-management"}, {"ID": MANAGEMENT}],
        NodeIdentities=[{"NodeName": "deaf", "Datacenter": "dc1"}],
        ServiceIdentities=[{"ServiceName": "web", "Datacenters": ["dc1"]}],
        TemplatedPolicies=[
            {"TemplateName": "builtin/service", "TemplateVariables": {"Name": "api"}}
        ],
        ExpirationTTL="10m",
    )

    assert created == (await root.get(f"acl/token/{ACCESSOR}")).json()
    assert {
        "AccessorID": ACCESSOR,
        "Description": "some token!",
        "Policies": [{"ID": MANAGEMENT, "Name": "global-management"}],
        "NodeIdentities": [{"NodeName": "deaf", "Datacenter": "dc1"}],
        "ServiceIdentities": [{"ServiceName": "web", "Datacenters": ["dc1"]}],
        "TemplatedPolicies": [
            {"TemplateName": "builtin/service", "TemplateVariables": {"name": "api"}}
        ],
        "Local": False,
    }.items() <= created.items()
    assert created["ExpirationTime"].endswith("Z")


async def test_tokens_are_updated_cloned_and_deleted(root):
    """A deleted token gives status 403, not 404."""
    await put(root, "acl/token", AccessorID=ACCESSOR, Description="original")
    updated = await put(root, f"acl/token/{ACCESSOR}", Description="updated")
    cloned = await put(root, f"acl/token/{ACCESSOR}/clone", Description="cloned")
    assert (updated["Description"], cloned["Description"]) == ("updated", "cloned")
    assert cloned["SecretID"] != updated["SecretID"]

    assert (await root.delete(f"acl/token/{ACCESSOR}")).json() is True
    gone = await root.get(f"acl/token/{ACCESSOR}")
    assert (gone.status_code, gone.text) == (403, "ACL not found")


async def test_a_token_cannot_delete_itself(root):
    """It would be the last request with it."""
    mine = (await root.get("acl/token/self")).json()["AccessorID"]

    assert (await root.delete(f"acl/token/{mine}")).status_code == 400


async def test_policies_keep_their_text(root):
    """The text is returned byte for byte, and a deleted policy is not found."""
    rules = 'key_prefix "a/" { policy = "read" } operator = "read"'
    created = await put(root, "acl/policy", name="ops", Rules=rules, Datacenters=["dc1"])
    path = f"acl/policy/{created['ID']}"
    assert created["Rules"] == rules
    assert created == (await root.get("acl/policy/name/ops")).json()

    updated = await put(root, path, Name="ops", Rules="", Description="new")
    assert updated["CreateIndex"] == created["CreateIndex"] < updated["ModifyIndex"]
    assert "Datacenters" not in updated
    names = [policy["Name"] for policy in (await root.get("acl/policies")).json()]
    assert sorted(names) == ["builtin/global-read-only", "global-management", "ops"]

    assert (await root.delete(path)).json() is True
    assert (await root.get(path)).status_code == 404
    assert (await root.get("acl/policy/unknown")).status_code == 500


async def test_a_misspelt_rule_is_refused_with_its_line(root):
    """Consul accepts such a rule silently."""
    answer = await root.put("acl/policy", json={"Name": "x", "Rules": 'operator = "read"\nkeys {}'})

    assert answer.status_code == 400
    assert "line 2" in answer.text


async def test_roles_are_written_read_and_deleted(root):
    """A role has policies and identities."""
    created = await put(
        root,
        "acl/role",
        Name="ops",
        Policies=[{"Name": "global-management"}],
        ServiceIdentities=[{"ServiceName": "web"}],
    )
    path = f"acl/role/{created['ID']}"
    assert created["ServiceIdentities"] == [{"ServiceName": "web"}]
    assert [created] == (await root.get("acl/roles")).json()
    assert created == (await root.get("acl/role/name/ops")).json()

    assert (await put(root, path, Name="ops", Description="new"))["Description"] == "new"
    assert (await root.delete(path)).json() is True
    assert (await root.get(path)).status_code == 404


async def test_tokens_are_listed_by_one_property(root):
    """Two at once are refused, as in Consul."""
    await put(root, "acl/token", ServiceIdentities=[{"ServiceName": "web"}])

    assert len((await root.get("acl/tokens?servicename=web")).json()) == 1
    assert len((await root.get(f"acl/tokens?policy={MANAGEMENT}")).json()) == 1
    assert (await root.get(f"acl/tokens?policy={ACCESSOR}")).json() == []
    assert "can only filter by one of" in (await root.get("acl/tokens?policy=a&role=b")).text


async def test_the_permissions_of_a_token_can_be_queried(web):
    """The request needs no further permission."""
    wanted = [{"Resource": "key", "Segment": "a", "Access": "write"}]
    answer = await web.post("internal/acl/authorize?token=root", json=wanted)

    assert [wanted[0] | {"Allow": True}] == answer.json()


async def test_a_template_shows_what_it_grants(root):
    """Templates are another notation for identities."""
    found = (await root.get("acl/templated-policies")).json()
    assert found["builtin/service"]["TemplateName"] == "builtin/service"
    template = (await root.get("acl/templated-policy/name/builtin/service")).json()
    assert 'service "${name}"' in template["Template"]

    answer = await root.post("acl/templated-policy/preview/builtin/service", json={"Name": "web"})
    assert answer.json()["Name"].startswith("synthetic-policy-")
    assert 'service "web"' in answer.json()["Rules"]


async def test_a_response_says_that_it_was_filtered_by_acls(root, web):
    """Anonymous callers do not get the header, because it reveals hidden results."""
    await root.put("kv/a", content=b"1")
    secret = (await put(root, "acl/token"))["SecretID"]
    header = "X-Consul-Results-Filtered-By-ACLs"

    assert header not in (await web.get("kv/?keys")).headers
    answer = await web.get("kv/?keys", headers={"X-Consul-Token": secret})
    assert (answer.json(), answer.headers[header]) == ([], "true")
    assert (await web.get("kv/a")).status_code == 403


async def test_a_transaction_names_the_forbidden_operation(root, web):
    """The status is 409, as for any failed transaction."""
    operation = {"KV": {"Verb": "set", "Key": "a", "Value": ""}}
    answer = await web.put("txn", json=[operation])

    assert answer.status_code == 409
    (error,) = answer.json()["Errors"]
    assert error["OpIndex"] == 0
    assert "lacks permission 'key:write' on \"a\"" in error["What"]


async def test_registering_in_the_catalog_needs_the_service_and_the_node(root, web):
    """The refusal is the one for the first of them that is missing."""
    body = {"Node": "db1", "Address": "10.0.0.1", "Service": {"Service": "db"}}
    answer = await web.put("catalog/register", json=body)

    assert answer.status_code == 403
    assert "lacks permission 'node:write' on \"db1\"" in answer.text


async def test_the_agents_own_tokens_can_be_set(root, web):
    """The default one then serves callers without a token."""
    for name in ("default", "agent", "agent_recovery", "replication", "dns"):
        assert (
            await root.put(
                f"agent/token/{name}", json={"Token": "root" if name == "default" else name}
            )
        ).status_code == 200
    assert (await root.put("agent/token/x", json={"Token": ""})).status_code == 404

    assert (await web.get("acl/tokens")).status_code == 200


@pytest.mark.parametrize("acl", [AccessConfig(enabled=True, default_policy="deny")])
async def test_acl_bootstrap_is_open_to_anyone_but_only_once(web):
    """Before the bootstrap, the error for an unknown token says that it is needed."""
    unknown = await web.get("acl/tokens?token=x")
    assert unknown.text == (
        "ACL system must be bootstrapped before making any requests that require authorization: "
        "ACL not found"
    )

    created = await put(web, "acl/bootstrap")
    assert created["Description"] == "Bootstrap Token (Global Management)"
    assert len((await web.get(f"acl/tokens?token={created['SecretID']}")).json()) == 2

    again = await web.put("acl/bootstrap")
    assert again.status_code == 403
    assert "Permission denied: ACL bootstrap no longer allowed (reset index: " in again.text


async def test_a_token_keeps_its_policies_for_other_data_centres(root):
    """Clients write back what they have read. Lists show the same hash as single reads."""
    policy = await put(root, "acl/policy", Name="far", Rules='acl = "read"', Datacenters=["dc2"])
    token = await put(root, "acl/token", Policies=[{"Name": "far"}])
    assert ["far"] == [link["Name"] for link in token["Policies"]]
    assert 403 == (await root.get("acl/tokens", params={"token": token["SecretID"]})).status_code
    assert policy["Hash"] in (await root.get("acl/policies")).text


async def test_a_service_and_its_check_need_no_permission_for_the_node(root, agent, make_token):
    """The check belongs to a service that the same request adds."""
    node = {"Node": "far", "Address": "10.0.0.9"}
    await put(root, "catalog/register", **node)
    secret = await make_token(agent, {"service": {"web": {"policy": "write"}}})
    parts = {"Service": {"Service": "web"}, "Check": {"CheckID": "up", "ServiceID": "web"}}
    await put(root, f"catalog/register?token={secret}", **node, **parts)


async def test_a_reader_of_tokens_is_denied_an_update(web, agent, make_token):
    """It used to get an error about the hidden secret instead (seed 7 of the model test)."""
    secret = await make_token(agent, {"acl": "read"})
    assert 403 == (await web.put(f"acl/token/{ANONYMOUS}?token={secret}")).status_code


async def test_a_transaction_invents_no_value_for_a_hidden_key(web, root):
    """As in Consul 1.7.3, `get` leaves it out, and `get-or-empty` is refused."""
    await root.put("kv/hidden", content=b"1")

    left_out = await web.put("txn", json=[{"KV": {"Verb": "get", "Key": "hidden"}}])
    refused = await web.put("txn", json=[{"KV": {"Verb": "get-or-empty", "Key": "hidden"}}])

    assert (200, []) == (left_out.status_code, left_out.json()["Results"])
    assert (409, None) == (refused.status_code, refused.json()["Results"])


async def test_another_spelling_of_a_node_gives_no_permission(agent, web, root, make_token):
    """The rules for the name under which the node is stored count."""
    await put(root, "catalog/register", Node="Host1", Address="127.0.0.2")
    headers = {"X-Consul-Token": await make_token(agent, {"node": {"host1": {"policy": "write"}}})}

    answer = await web.put("catalog/deregister", json={"Node": "host1"}, headers=headers)

    assert 403 == answer.status_code
