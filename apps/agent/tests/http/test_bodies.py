"""JSON bodies of requests."""

from __future__ import annotations

import json
from contextlib import suppress
from unittest.mock import Mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from catalog_agent.http.bodies import Fields, read_bytes, read_fields, read_list
from catalog_agent.http.endpoint import HttpRequest
from catalog_agent.http.errors import HttpError

JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=9),
    lambda inner: (
        st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=9), inner, max_size=3)
    ),
    max_leaves=9,
)


def request(*parts: bytes) -> HttpRequest:
    """Return a request with a body in these parts."""
    left = list(parts)

    async def receive():
        body = left.pop(0)
        return {"type": "http.request", "body": body, "more_body": bool(left)}

    return HttpRequest(Mock(), {"headers": []}, receive, {}, {}, Mock(), Mock())


def test_names_of_fields_are_compared_without_case_and_underscores():
    """Go ignores the case, and Consul has second spellings."""
    for key in ("enabletagoverride", "EnableTagOverride", "enable_tag_override"):
        assert Fields.of({key: True}, "").flag("EnableTagOverride")


def test_a_missing_field_is_empty():
    """A null field counts as missing."""
    for fields in (Fields.of({}, ""), Fields.of({"x": None}, ""), Fields.of(None, "")):
        assert "x" not in fields
        assert "" == fields.text("x")
        assert not fields.flag("x")
        assert 0 == fields.number("x")
        assert () == (*fields.texts("x"), *fields.objects("x"), *fields.reals("x"))
        assert {} == fields.pairs("x")
        assert fields.duration("x") is None
        assert "y" not in fields.object("x")


def test_each_json_type_has_an_accessor():
    """A duration may be a string or a number of nanoseconds."""
    fields = Fields.of(
        {"n": 5.0, "t": ["a"], "p": {"K": "v"}, "d": "10s", "e": 10**9, "o": [{"N": 1}]}, ""
    )

    assert 5 == fields.number("N")
    assert ("a",) == fields.texts("T")
    assert {"K": "v"} == fields.pairs("P")
    assert 10.0 == fields.duration("D")
    assert 1.0 == fields.duration("E")
    assert [1] == [item.number("n") for item in fields.objects("O")]


@pytest.mark.parametrize(
    ("method", "value"),
    [
        ("text", 1),
        ("flag", "true"),
        ("number", "1"),
        ("number", 1.5),
        ("number", True),
        ("number", float("inf")),
        ("number", 10**400),
        ("reals", [float("nan")]),
        ("texts", "a"),
        ("texts", [1]),
        ("reals", ["1"]),
        ("pairs", {"a": 1}),
        ("objects", [1]),
        ("object", 1),
        ("duration", "soon"),
    ],
)
def test_a_value_of_another_type_is_refused(method, value):
    """The error has status 400 and the path of the field."""
    with pytest.raises(HttpError, match=r"Service\.X") as caught:
        getattr(Fields.of({"x": value}, "Service"), method)("X")

    assert 400 == caught.value.status


@given(JSON)
def test_every_value_is_read_or_refused(value):
    """No other exception is raised."""
    for method in ("text", "flag", "number", "real", "texts", "reals", "pairs", "duration"):
        with suppress(HttpError):
            getattr(Fields.of({"x": value}, ""), method)("x")


async def test_a_body_is_joined_from_its_chunks():
    """The network may split it anywhere."""
    assert b"abc" == await read_bytes(request(b"a", b"bc"), limit=3)


async def test_a_large_body_is_not_read_to_its_end():
    """The error has status 413 and the limit."""
    endless = request(b"ab", b"cd", b"ef")

    with pytest.raises(HttpError, match="max size: 3 bytes") as caught:
        await read_bytes(endless, limit=3)

    assert 413 == caught.value.status


async def test_an_empty_body_is_an_empty_object():
    """Clients send none where everything is optional."""
    assert "" == (await read_fields(request(b" "))).text("Name")


@pytest.mark.parametrize(
    "body", [b"{", b"[]", b'"x"', b"\xff", b"[" * 100_000, b'{"a":' * 40 + b"1" + b"}" * 40]
)
async def test_a_body_that_is_not_an_object_is_refused(body):
    """The status is 400."""
    with pytest.raises(HttpError) as caught:
        await read_fields(request(body))

    assert 400 == caught.value.status


async def test_a_body_may_be_a_list_of_objects():
    """Transactions are lists."""
    body = json.dumps([{"KV": {}}, {"kv": {}}]).encode()

    assert 2 == len(await read_list(request(body), "Operation"))
    with pytest.raises(HttpError):
        await read_list(request(b"{}"), "Operation")
