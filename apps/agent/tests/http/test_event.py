"""User events over HTTP."""

from __future__ import annotations

import base64
from uuid import UUID

import trio


async def test_an_event_is_sent_and_listed(web):
    """It has Consul's fields. The index changes with the list."""
    before = (await web.get("event/list")).headers["X-Consul-Index"]
    fired = (await web.put("event/fire/deploy", content=b"v2")).json()
    with trio.fail_after(5):
        answer = await web.get("event/list", params={"index": before, "wait": "5s"})

    (found,) = answer.json()
    assert {
        "ID",
        "Name",
        "Payload",
        "NodeFilter",
        "ServiceFilter",
        "TagFilter",
        "Version",
        "LTime",
    } == set(found)
    assert (fired["ID"], "deploy", b"v2") == (
        found["ID"],
        found["Name"],
        base64.b64decode(found["Payload"]),
    )
    first, second = divmod(UUID(fired["ID"]).int, 2**64)
    assert first ^ second == int(answer.headers["X-Consul-Index"])
    assert [] == (await web.get("event/list?name=other")).json()


async def test_a_large_event_is_refused(web):
    """The status is 413, or 400 if the name alone is too long."""
    assert 400 == (await web.put("event/fire/" + "n" * 300)).status_code
