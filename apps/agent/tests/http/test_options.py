"""Query parameters that all reads have in common."""

from __future__ import annotations

from urllib.parse import parse_qs

import pytest

from catalog_agent.http.options import Options, parse_bool, parse_number, read_options


def read(query: str, **headers: str) -> Options:
    return read_options(parse_qs(query, keep_blank_values=True), headers)


def test_a_query_string_without_options_has_the_defaults():
    """Such a read returns at once."""
    assert Options() == read("")


def test_all_options_are_read():
    """They have the names that Consul's clients send."""
    expected = Options(
        datacenter="dc2",
        index=7,
        wait=10.0,
        stale=True,
        max_stale=2.0,
        cached=True,
        filter="Node == n1",
        near="_agent",
        node_meta={"rack": "a:b", "bare": ""},
        pretty=True,
    )

    assert expected == read(
        "dc=dc2&index=7&wait=10s&stale&max_stale=2s&cached&filter=Node+%3D%3D+n1&near=_agent"
        "&node-meta=rack:a:b&node-meta=bare&pretty=1"
    )


def test_datacenter_wins_over_dc():
    """It is Consul's newer name."""
    assert "b" == read("dc=a&datacenter=b").datacenter


@pytest.mark.parametrize(
    ("wait", "seconds"), [("", 300.0), ("0", 300.0), ("-1s", 300.0), ("1h", 600.0), ("20ms", 0.02)]
)
def test_wait_is_bounded(wait, seconds):
    """The default is 5 minutes, the maximum 10."""
    assert seconds == pytest.approx(read(f"index=1&wait={wait}").wait)


@pytest.mark.parametrize(
    ("control", "seconds"),
    [
        ("", 259200.0),
        ("no-store", 259200.0),
        ("max-age=30, stale-if-error=60", 30.0),
        ("Max-Age=0", 0.0),
        ("max-age=99999999", 259200.0),
        ("max-age=30, must-revalidate", 0.0),
    ],
)
def test_cache_control_limits_the_age_of_a_cached_response(control, seconds):
    """The default and the maximum are three days; the header matters to `?cached` only."""
    assert seconds == read("cached", **{"cache-control": control}).max_age
    assert 259200.0 == read("", **{"cache-control": "max-age=soon"}).max_age
    with pytest.raises(ValueError, match="max-age"):
        read("cached", **{"cache-control": "max-age=soon"})


@pytest.mark.parametrize(
    "query",
    [
        "stale&consistent",
        "cached&consistent",
        "wait=soon",
        "index=-1",
        "index=1x",
        "index=99999999999999999999",
        "max_stale=old&stale",
        "ns=team",
        "partition=other",
    ],
)
def test_invalid_options_are_refused(query):
    """Consul Enterprise options are refused too, unless they have their default value."""
    with pytest.raises(ValueError, match=r"\w+ \w+"):
        read(query)


def test_booleans_have_gos_spellings():
    """Python's clients send `True`."""
    assert parse_bool("True", what="enable")
    assert not parse_bool("f", what="enable")
    with pytest.raises(ValueError, match="enable"):
        parse_bool("yes", what="enable")


@pytest.mark.parametrize("text", ["", "x", "-1", "\u0663", str(2**64)])
def test_a_number_has_64_bits_and_no_sign(text):
    """An empty text is not a number, either: `?cas=` must not become an unconditional write."""
    assert 2**64 - 1 == parse_number(str(2**64 - 1), what="index")
    with pytest.raises(ValueError, match="Invalid cas"):
        parse_number(text, what="cas")
