"""Go's notation of durations."""

from __future__ import annotations

from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from catalog_agent.http.durations import format_duration, nanoseconds, parse_duration


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        ("0", 0.0),
        ("15s", 15.0),
        ("1h30m", 5400.0),
        ("1.5ms", 0.0015),
        (".5s", 0.5),
        ("+1m", 60.0),
        ("-3s", -3.0),
        ("20\u00b5s", 2e-5),
        ("20\u03bcs", 2e-5),
    ],
)
def test_duration_strings_parse_as_in_go(text, seconds):
    """They have any units, fractions and a sign."""
    assert seconds == pytest.approx(parse_duration(text))


def test_a_number_is_in_nanoseconds():
    """Go programs encode durations like this."""
    assert 15.0 == parse_duration(15_000_000_000)


@pytest.mark.parametrize(
    "value",
    ["", "s", "15", "1d", "-", "1s ", "1e3s", "s" * 99, None, True, [], float("nan"), 10**400],
)
def test_invalid_durations_are_refused(value):
    """The error names the field."""
    with pytest.raises(ValueError, match=r"^Interval: "):
        parse_duration(value, what="Interval")


@pytest.mark.parametrize(
    ("seconds", "text"),
    [
        (0, "0s"),
        (1e-9, "1ns"),
        (1.5e-6, "1.5\u00b5s"),
        (0.02, "20ms"),
        (1.5, "1.5s"),
        (90, "1m30s"),
        (3600, "1h0m0s"),
        (-61.25, "-1m1.25s"),
        (604800, "168h0m0s"),
    ],
)
def test_durations_are_formatted_as_in_go(seconds, text):
    """There are no leading units of zero."""
    assert text == format_duration(seconds)


@given(st.integers(min_value=-(10**15), max_value=10**15))
def test_a_formatted_duration_has_the_same_value(count):
    """It is exact to the nanosecond, within the precision of a float."""
    seconds = count / 1e9

    assert nanoseconds(parse_duration(format_duration(seconds))) == pytest.approx(count, abs=1)


@given(st.text(max_size=80))
def test_every_string_is_a_duration_or_a_value_error(text):
    """No other exception leaves the parser."""
    with suppress(ValueError):
        parse_duration(text)
