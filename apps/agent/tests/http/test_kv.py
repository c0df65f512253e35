"""Keys and values over HTTP."""

from __future__ import annotations

import base64

import trio

HEADERS = {
    "x-consul-index",
    "x-consul-knownleader",
    "x-consul-lastcontact",
    "x-consul-effective-consistency",
    "x-consul-query-backend",
    "x-consul-default-acl-policy",
}


async def put(web, path: str, body: bytes = b"", **params):
    """Write a key, and return the response."""
    answer = await web.put(path, content=body, params=params)
    assert 200 == answer.status_code, answer.text
    return answer.json()


async def test_a_key_has_consuls_fields_and_headers(web):
    """The value is returned as it was written."""
    assert await put(web, "kv/a/b", b"one", flags=7) is True

    answer = await web.get("kv/a/b")

    index = int(answer.headers["X-Consul-Index"])
    assert [
        {
            "LockIndex": 0,
            "Key": "a/b",
            "Flags": 7,
            "Value": base64.b64encode(b"one").decode(),
            "CreateIndex": index,
            "ModifyIndex": index,
        }
    ] == answer.json()
    assert set(answer.headers) >= HEADERS


async def test_an_empty_value_is_null(web):
    """With `raw` the body is empty."""
    await put(web, "kv/a")

    assert (await web.get("kv/a")).json()[0]["Value"] is None
    assert b"" == (await web.get("kv/a?raw")).content


async def test_a_missing_key_is_404_with_an_index(web):
    """Clients wait for the key with this index."""
    for query in ("kv/x", "kv/x?recurse", "kv/x?keys"):
        answer = await web.get(query)
        assert (404, b"") == (answer.status_code, answer.content)
        assert int(answer.headers["X-Consul-Index"]) > 0


async def test_a_raw_value_cannot_be_run_by_a_browser(web):
    """The headers prevent that."""
    await put(web, "kv/page", b"<script>")

    answer = await web.get("kv/page?raw")

    assert b"<script>" == answer.content
    assert "sandbox" == answer.headers["content-security-policy"]
    assert "nosniff" == answer.headers["x-content-type-options"]


async def test_keys_are_listed_up_to_a_separator(web):
    """An old client misspells the parameter, and Consul accepts that."""
    for key in ("a/b", "a/c/d", "a/c/e", "z"):
        await put(web, f"kv/{key}")

    assert ["a/b", "a/c/"] == (await web.get("kv/a/?keys&separator=/")).json()
    assert ["a/", "z"] == (await web.get("kv/?keys&seperator=/")).json()
    assert ["a/b", "a/c/d", "a/c/e"] == [
        entry["Key"] for entry in (await web.get("kv/a?recurse")).json()
    ]


async def test_an_empty_store_has_an_empty_list_of_keys(web):
    """It is not 404, as that of other prefixes."""
    answer = await web.get("kv/?keys")

    assert (200, []) == (answer.status_code, answer.json())


async def test_cas_returns_whether_the_key_was_changed(web):
    """0 means that the key must not exist."""
    assert await put(web, "kv/a", b"1", cas=0) is True
    assert await put(web, "kv/a", b"2", cas=0) is False
    index = (await web.get("kv/a")).json()[0]["ModifyIndex"]
    assert await put(web, "kv/a", b"3", cas=index) is True
    assert (await web.delete(f"kv/a?cas={index}")).json() is False
    assert b"3" == (await web.get("kv/a?raw")).content


async def test_a_prefix_is_deleted_with_all_its_keys(web):
    """The empty prefix deletes everything."""
    for key in ("a/b", "a/c", "z"):
        await put(web, f"kv/{key}")

    assert (await web.delete("kv/a/?recurse")).json() is True
    assert ["z"] == (await web.get("kv/?keys")).json()
    assert (await web.delete("kv/?recurse")).json() is True
    assert [] == (await web.get("kv/?keys")).json()


async def test_a_lock_has_one_holder(web):
    """Only the holder can release it."""
    first, second = [(await put(web, "session/create"))["ID"] for _ in range(2)]

    assert await put(web, "kv/lock", b"x", acquire=first) is True
    assert await put(web, "kv/lock", b"y", acquire=second) is False
    held = (await web.get("kv/lock")).json()[0]
    assert (first, 1) == (held["Session"], held["LockIndex"])
    assert await put(web, "kv/lock", b"y", release=second) is False
    assert await put(web, "kv/lock", b"x", release=first) is True
    assert "Session" not in (await web.get("kv/lock")).json()[0]
    assert await put(web, "kv/none", release=first) is False


async def test_an_unknown_session_is_an_error(web):
    """The response is not just `false`."""
    answer = await web.put("kv/lock", params={"acquire": "nobody"})

    assert (500, 'invalid session "nobody"') == (answer.status_code, answer.text)


async def test_a_blocking_query_returns_after_a_change(web):
    """The response has the new value and a higher index."""
    await put(web, "kv/a", b"1")
    index = int((await web.get("kv/a")).headers["X-Consul-Index"])
    answers = []

    async def wait():
        answers.append(await web.get("kv/a", params={"index": index, "wait": "10s"}))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(wait)
        await trio.sleep(0.05)
        assert not answers
        await put(web, "kv/a", b"2")

    assert b"2" == base64.b64decode(answers[0].json()[0]["Value"])
    assert int(answers[0].headers["X-Consul-Index"]) > index


async def test_a_blocking_query_without_a_change_returns_the_same_index(web):
    """It does so after its own time."""
    await put(web, "kv/a", b"1")
    index = (await web.get("kv/a")).headers["X-Consul-Index"]

    answer = await web.get("kv/a", params={"index": index, "wait": "20ms"})

    assert index == answer.headers["X-Consul-Index"]


async def test_an_index_from_before_a_loss_of_data_does_not_wait(web):
    """The client gets the lower index at once, and continues with that."""
    await put(web, "kv/a", b"1")
    index = int((await web.get("kv/a")).headers["X-Consul-Index"])

    for path in ("kv/a?raw", "kv/none?raw", "kv/none?recurse", "health/service/web?passing"):
        for consistency in ("stale", "consistent"):
            with trio.fail_after(60):
                response = await web.get(f"{path}&index={index + 10_000}&wait=600s&{consistency}")
            assert int(response.headers["X-Consul-Index"]) <= index + 100


async def test_a_blocking_query_on_an_empty_prefix_wakes_on_neighbouring_writes(web):
    """Spring polls several prefixes in turn, of which most are empty."""
    await put(web, "kv/config/app/a", b"1")
    index = (await web.get("kv/config/other/?recurse")).headers["X-Consul-Index"]
    responses = []

    async def wait(path: str) -> None:
        responses.append(await web.get(f"{path}&index={index}&wait=600s"))

    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(wait, "kv/config/other/?recurse")
            nursery.start_soon(wait, "kv/config/third/?keys")
            await trio.sleep(0.05)
            await put(web, "kv/config/app/a", b"2")

    assert [404, 404] == [response.status_code for response in responses]
    assert all(int(response.headers["X-Consul-Index"]) > int(index) for response in responses)


async def test_an_empty_condition_is_refused(web):
    """A script whose variable is empty must not overwrite or delete the key."""
    await put(web, "kv/a", b"precious")

    for response in (
        await web.put("kv/a?cas=", content=b"other"),
        await web.delete("kv/a?cas="),
        await web.put("kv/a?acquire=", content=b"other"),
        await web.put("kv/a?release=", content=b"other"),
        await web.put("kv/a?flags=", content=b"other"),
        await web.put("operator/autopilot/configuration?cas=", json={}),
    ):
        assert 400 == response.status_code
    assert b"precious" == (await web.get("kv/a?raw")).content


INVALID = [
    ("PUT", "kv/", 400),
    ("GET", "kv/", 400),
    ("DELETE", "kv/", 400),
    ("PUT", "kv/a?cas=x", 400),
    ("PUT", "kv/a?flags=-1", 400),
    ("PUT", "kv/a?cas=1&acquire=s", 400),
    ("PUT", "kv/a?acquire=", 400),
    ("DELETE", "kv/a?recurse&cas=1", 400),
    ("GET", "kv/a?index=-1", 400),
    ("GET", "kv/a?stale&consistent", 400),
    ("GET", "kv/" + "k" * 2000, 400),
    ("GET", "kv/a?dc=elsewhere", 500),
    ("POST", "kv/a", 405),
]


async def test_invalid_requests_are_refused(web):
    """The error is plain text, and nothing is changed."""
    for method, path, status in INVALID:
        answer = await web.request(method, path)

        assert status == answer.status_code, path
        assert answer.headers["content-type"].startswith("text/plain")
        assert answer.text
    assert [] == (await web.get("kv/?keys")).json()


async def test_a_value_may_have_512_kib(web):
    """Consul has the same limit."""
    assert await put(web, "kv/a", bytes(524288)) is True


async def test_a_line_break_in_the_path_is_not_dropped(web):
    """A variable with a line break at its end must not delete other keys."""
    await web.put("kv/a", content=b"1")
    await web.delete("kv/a%0A")
    await web.delete("kv/%0A?recurse")

    assert b"1" == (await web.get("kv/a?raw")).content
