"""Sessions over HTTP."""

from __future__ import annotations

from itertools import count

from catalog._registry.services.part import Services

KEYS = {
    "ID",
    "Name",
    "Node",
    "LockDelay",
    "Behavior",
    "TTL",
    "NodeChecks",
    "ServiceChecks",
    "CreateIndex",
    "ModifyIndex",
}


async def create(web, **body) -> str:
    answer = await web.put("session/create", json=body)
    assert 200 == answer.status_code, answer.text
    session: str = answer.json()["ID"]
    return session


async def test_a_session_has_consuls_fields_and_defaults(web):
    """It depends on the health of its node, and delays locks for 15 s."""
    session = await create(web)

    (found,) = (await web.get(f"session/info/{session}")).json()

    assert set(found) == KEYS
    assert ("n1", "release", "", 15_000_000_000) == (
        found["Node"],
        found["Behavior"],
        found["TTL"],
        found["LockDelay"],
    )
    assert ["serfHealth"] == found["NodeChecks"]


async def test_a_session_waits_until_its_own_agent_is_in_the_catalog(web, monkeypatch):
    """Consul's Go client takes a lock just after the first election. Another node must exist."""
    lookups, read_node = count(), Services.read_node

    def appears_late(services, name):
        return read_node(services, name if next(lookups) else "not-yet")

    monkeypatch.setattr(Services, "read_node", appears_late)

    assert await create(web)
    assert 500 == (await web.put("session/create", json={"Node": "nobody"})).status_code


async def test_all_settings_of_a_session_are_stored(web):
    """Their names may be in any case. Durations have Go's notation."""
    session = await create(web, name="me", behavior="delete", ttl="90s", lockdelay="1s", checks=[])

    (found,) = (await web.get(f"session/info/{session}")).json()

    assert ("me", "delete", "90s", 10**9, []) == (
        found["Name"],
        found["Behavior"],
        found["TTL"],
        found["LockDelay"],
        found["NodeChecks"],
    )


async def test_a_small_lock_delay_is_in_seconds(web):
    """Consul interprets numbers in the same way."""
    session = await create(web, LockDelay=5)

    (found,) = (await web.get(f"session/info/{session}")).json()

    assert 5 * 10**9 == found["LockDelay"]


async def test_sessions_are_listed_for_all_nodes_or_one(web):
    """An unknown node has none."""
    session = await create(web)

    for path in ("session/list", "session/node/n1"):
        assert [session] == [record["ID"] for record in (await web.get(path)).json()]
    assert [] == (await web.get("session/node/other")).json()


async def test_a_session_is_renewed_until_it_is_destroyed(web):
    """After that it is 404. Destroying it again is no error."""
    session = await create(web, TTL="10s")

    assert session == (await web.put(f"session/renew/{session}")).json()[0]["ID"]
    for _ in range(2):
        assert (await web.put(f"session/destroy/{session}")).json() is True
    answer = await web.put(f"session/renew/{session}")
    assert (404, f"Session id '{session}' not found") == (answer.status_code, answer.text)
    assert [] == (await web.get(f"session/info/{session}")).json()


INVALID = [{"TTL": "soon"}, {"Behavior": "explode"}, {"LockDelay": "soon"}, [1]]


async def test_an_invalid_session_is_refused(web):
    """The status is 400, and no session is created."""
    for body in INVALID:
        assert 400 == (await web.put("session/create", json=body)).status_code, body
    assert [] == (await web.get("session/list")).json()


async def test_a_session_on_an_unknown_node_is_refused(web):
    """The status is 500, as in Consul."""
    answer = await web.put("session/create", json={"Node": "nowhere"})

    assert 500 == answer.status_code
    assert "nowhere" in answer.text


async def test_an_invalid_ttl_has_consuls_error(web):
    """Clients look for its text."""
    answer = await web.put("session/create", json={"TTL": "1s"})

    assert 500 == answer.status_code
    assert answer.text.startswith("Invalid Session TTL")
