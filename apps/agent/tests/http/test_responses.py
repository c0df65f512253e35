"""The form of responses: JSON, errors, headers."""

from __future__ import annotations

import json

import pytest
from trio.testing import assert_checkpoints

from catalog_agent.http import responses
from catalog_agent.http.errors import HttpError
from catalog_agent.http.responses import (
    Response,
    error_response,
    json_list,
    json_response,
    read_headers,
)


def test_json_is_compact_or_pretty():
    """A pretty one has four spaces and a line end."""
    assert b'{"a":[1]}' == json_response({"a": [1]}).body
    assert b'{\n    "a": 1\n}\n' == json_response({"a": 1}, pretty=True).body


def test_json_can_hold_any_text():
    """Half of a surrogate pair, which UTF-8 cannot encode, is replaced."""
    assert b'"?"' == json_response("\ud800").body


@pytest.mark.parametrize("count", [0, 1, 63, 64, 65, 200])
async def test_a_long_list_is_one_json_list(count):
    """It is encoded in several steps."""
    objects = [{"n": number} for number in range(count)]

    assert objects == json.loads(bytes((await json_list(objects)).body))
    pretty = await json_list(objects, pretty=True)
    assert json_response(objects, pretty=True).body.strip() == pretty.body.strip()


async def test_the_size_of_a_list_is_limited(monkeypatch):
    """Only as many objects are made as the limit allows."""
    monkeypatch.setattr(responses, "RESPONSE_BYTES_MAX", 10_000)
    made = []

    def objects():
        for number in range(1_000_000):
            made.append(number)
            yield "x" * 100

    with pytest.raises(HttpError, match="larger than 10000 bytes"):
        await json_list(objects())

    assert len(made) < 1000


def test_an_error_is_plain_text():
    """A header stops browsers from guessing its type."""
    response = error_response(HttpError(413, "too much"))

    assert (413, b"too much") == (response.status, response.body)
    assert b"text/plain; charset=utf-8" == response.media_type
    assert b"nosniff" == response.headers[b"x-content-type-options"]


def test_an_empty_response_has_status_200():
    """Clients only look at the status."""
    assert (200, b"") == (Response().status, Response().body)


def test_index_0_is_sent_as_1():
    """A client that waits for an index above 0 would not wait at all."""
    headers = read_headers(index=0, last_contact=0.25, effective="stale")

    assert b"1" == headers[b"x-consul-index"]
    assert b"true" == headers[b"x-consul-knownleader"]
    assert b"250" == headers[b"x-consul-lastcontact"]


async def test_other_tasks_run_while_a_filter_rejects_everything():
    """Filtering is the expensive part, whatever its result."""
    with assert_checkpoints():
        assert b"[]" == (await json_list([{"a": 1}] * 200, passes=lambda _: False)).body
