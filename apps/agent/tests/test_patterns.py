"""Patterns from users: RE2's syntax, matched in linear time."""

from __future__ import annotations

import pytest

from catalog_agent.patterns import PATTERN_CHARS_MAX, Pattern


@pytest.mark.parametrize(
    ("text", "found", "missed"),
    [
        ("^web-[0-9]+$", "web-12", "web-x"),
        ("prod|test", "my-test", "dev"),
        (r"\d{3}", "a123", "a12"),
        ("(?i)WEB", "web", "wob"),
        ("(a|b)*c", "abac", "ab"),
        ("([a-z]+\\.)+test", "shop.eu.test", "shop-test"),
        ("\\pL", "\u00e9", "1"),
    ],
)
def test_a_pattern_is_found_anywhere_in_the_text(text: str, found: str, missed: str) -> None:
    """Groups may be repeated, and flags given, as in Consul."""
    assert Pattern(text).found_in(found)
    assert not Pattern(text).found_in(missed)


@pytest.mark.parametrize(
    "text",
    ["(", "*", "[b-a]", "(?=a)b", r"(a)\1", "((a{100}){100}){100}", "x" * (PATTERN_CHARS_MAX + 1)],
)
def test_an_invalid_pattern_is_a_value_error(text: str) -> None:
    """A pattern is also invalid if it needs more than linear time, or too much memory."""
    with pytest.raises(ValueError, match=r"regular expression|at most"):
        Pattern(text)


@pytest.mark.parametrize("text", ["^(a+)+$", "^(a|a)*$", "(?:a?)*b", "a?" * 100 + "a" * 100 + "b"])
def test_no_pattern_needs_exponential_time(text: str) -> None:
    """An engine that backtracks would not finish any of these on such a text."""
    assert not Pattern(text).found_in("a" * 10_000 + "!")


def test_groups_are_the_match_and_its_groups() -> None:
    """A group that took no part in the match is empty; without a match there are none."""
    assert ("db-1", "db", "1") == Pattern("(web|db)-(.+)").groups("x db-1")
    assert ("b", "") == Pattern("(a)?b").groups("b")
    assert () == Pattern("a").groups("b")
