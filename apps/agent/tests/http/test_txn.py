"""Transactions over HTTP."""

from __future__ import annotations

import base64

import pytest


def kv(verb: str, key: str, value: bytes = b"", **more):
    """Return an operation on a key."""
    return {"KV": {"Verb": verb, "Key": key, "Value": base64.b64encode(value).decode(), **more}}


async def commit(web, *operations, status: int = 200):
    """Send a transaction, and return its results and errors."""
    response = await web.put("txn", json=list(operations))
    assert status == response.status_code, response.text
    return response.json()


async def test_a_transaction_applies_all_operations(web):
    """A key that was written is returned without its value, one that was read with it."""
    found = await commit(web, kv("set", "a", b"1"), kv("get", "a"), kv("check-not-exists", "b"))

    assert found["Errors"] is None
    written, read = found["Results"]
    assert ("a", None) == (written["KV"]["Key"], written["KV"]["Value"])
    assert base64.b64encode(b"1").decode() == read["KV"]["Value"]


async def test_a_failed_operation_undoes_the_others(web):
    """The status is 409, and the error has the operation's index."""
    found = await commit(web, kv("set", "a", b"1"), kv("cas", "a", b"2", Index=999), status=409)

    assert found["Results"] is None
    assert [1] == [error["OpIndex"] for error in found["Errors"]]
    assert 404 == (await web.get("kv/a")).status_code


async def test_a_transaction_supports_all_kv_verbs(web):
    """Operations see the effects of earlier ones; those that only compare have results as well."""
    session = (await web.put("session/create")).json()["ID"]
    await commit(web, kv("set", "t/a"), kv("set", "t/b"), kv("set", "c", b"x"))
    index = (await web.get("kv/c")).json()[0]["ModifyIndex"]

    found = await commit(
        web,
        kv("check-index", "c", Index=index),
        kv("lock", "l", Session=session),
        kv("check-session", "l", Session=session),
        kv("unlock", "l", Session=session),
        kv("get-tree", "t/"),
        kv("get-or-empty", "none"),
        kv("delete", "t/a"),
        kv("delete-tree", "t/"),
        kv("delete-cas", "c", Index=index),
    )

    results = [result["KV"] for result in found["Results"]]
    assert ["c", "l", "l", "l", "t/a", "t/b", "none"] == [result["Key"] for result in results]
    assert {None} == {result["Value"] for result in results}
    assert ["l"] == (await web.get("kv/?keys")).json()


async def test_a_transaction_supports_nodes_services_and_checks(web):
    """Each result has the form that the type has everywhere."""
    node = {"Node": "x", "Address": "10.0.0.1", "ID": "0f0f0f0f-1111-2222-3333-444444444444"}
    service = {"Service": "web", "ID": "web1", "Port": 80}
    check = {"Node": "x", "CheckID": "c", "Name": "C", "Status": "passing", "ServiceID": "web1"}

    found = await commit(
        web,
        {"Node": {"Verb": "set", "Node": node}},
        {"Service": {"Verb": "set", "Node": "x", "Service": service}},
        {"Check": {"Verb": "set", "Check": check}},
        {"Check": {"Verb": "get", "Check": {"Node": "x", "CheckID": "c"}}},
    )

    assert ["Node", "Service", "Check", "Check"] == [
        next(iter(result)) for result in found["Results"]
    ]
    assert 1 == len((await web.get("health/service/web?passing")).json())
    by_id = await commit(web, {"Node": {"Verb": "get", "Node": {"ID": node["ID"]}}})
    assert found["Results"][0] == by_id["Results"][0]
    await commit(web, {"Node": {"Verb": "delete", "Node": {"Node": "x"}}})
    assert [] == (await web.get("health/service/web")).json()


async def test_cas_compares_with_the_index_that_other_endpoints_return(web):
    """A result of a check in between does not matter."""
    service = {"Service": "web", "ID": "web1"}
    check = {"CheckID": "c", "Status": "passing", "ServiceID": "web1"}
    body = {"Node": "x", "Address": "10.0.0.1", "Service": service, "Check": check}
    await web.put("catalog/register", json=body)
    (entry,) = (await web.get("health/service/web")).json()
    await web.put("catalog/register", json=body | {"Check": check | {"Status": "warning"}})

    await commit(
        web,
        {"Node": {"Verb": "cas", "Node": entry["Node"] | {"Address": "10.0.0.2"}}},
        {
            "Service": {
                "Verb": "cas",
                "Node": "x",
                "Service": entry["Service"] | {"Port": 8080},
            }
        },
    )

    (changed,) = (await web.get("catalog/service/web")).json()
    assert ("10.0.0.2", 8080) == (changed["Address"], changed["ServicePort"])


INVALID_OPERATIONS = [
    ({}, "must be given"),
    ({"KV": {"Verb": "explode", "Key": "a"}}, "unknown KV verb"),
    ({"KV": {"Verb": "set", "Key": "a", "Value": "?"}}, "base64"),
    ({"KV": {"Verb": "set", "Key": ""}}, "a key has"),
    ({"KV": {"Verb": "lock", "Key": "a"}}, "missing session"),
    ({"KV": {"Verb": "check-session", "Key": "a"}}, "missing session"),
    ({"Node": {"Verb": "get", "Node": {"ID": "unknown"}}}, "doesn't exist"),
    ({"Service": {"Verb": "set", "Node": "n1", "Service": {}}}, "Missing service name"),
]


async def test_an_invalid_operation_is_an_error_of_its_own(web):
    """The errors of the other operations are returned as well, and nothing is done."""
    for operation, text in INVALID_OPERATIONS:
        found = await commit(web, kv("set", "a"), operation, kv("get", "none"), status=409)

        assert [1, 2] == [error["OpIndex"] for error in found["Errors"]]
        assert text in found["Errors"][0]["What"]
        assert "doesn't exist" in found["Errors"][1]["What"]
    assert 404 == (await web.get("kv/a")).status_code


@pytest.mark.parametrize(
    ("body", "status"),
    [
        ({}, 400),
        ([kv("set", "a")] * 129, 413),
        ([kv("set", "a", bytes(300_000))] * 2, 413),
    ],
    ids=["no list", "operations", "bytes"],
)
async def test_a_body_that_is_not_a_transaction_is_refused(web, body, status):
    """A transaction with too many operations or too much data is refused too."""
    assert status == (await web.put("txn", json=body)).status_code


async def test_the_size_of_what_a_transaction_reads_is_limited(web):
    """Sixty reads of one large tree would otherwise need gigabytes."""
    for number in range(10):
        await web.put(f"kv/t/{number}", content=bytes(500_000))

    found = await commit(web, *[kv("get-tree", "t/")] * 60, status=409)

    assert list(range(1, 60)) == [error["OpIndex"] for error in found["Errors"]]
    assert "at most" in found["Errors"][0]["What"]


async def test_an_empty_transaction_has_neither_results_nor_errors(web):
    """Both are null, as in Consul."""
    assert {"Results": None, "Errors": None} == await commit(web)


async def test_a_transaction_that_only_deletes_has_an_empty_list_of_results(web):
    """Clients loop over it, because Consul 1.7.3 sends a list."""
    await commit(web, kv("set", "a", b"1"))
    assert {"Results": [], "Errors": None} == await commit(web, kv("delete", "a"))
