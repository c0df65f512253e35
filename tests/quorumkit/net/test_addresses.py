"""Tests of quorumkit._net.addresses."""

from __future__ import annotations

import pytest

from quorumkit._net.addresses import address_list, format_address, parse_address


@pytest.mark.parametrize(
    ("text", "address"),
    [
        ("10.0.0.1:8300", ("10.0.0.1", 8300)),
        ("[::1]:8300", ("::1", 8300)),
        ("shop-1.example.org:0", ("shop-1.example.org", 0)),
    ],
)
def test_an_address_is_parsed_and_formatted(text, address):
    """An IPv6 host stands in brackets."""
    assert address == parse_address(text)
    assert text == format_address(address)


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("10.0.0.1", "is not host:port"),
        (":8300", "is not host:port"),
        ("host:", "is not host:port"),
        ("host:http", "is not host:port"),
        ("host:٨٣", "is not host:port"),
        ("::1:8300", "in brackets"),
        ("http://host:8300", "is a URL"),
        ("host:70000", "port 70000"),
        ("no..host:8300", "is not a host name"),
        ("two words:8300", "is not a host name"),
        ("[]:8300", "is not host:port"),
    ],
)
def test_an_invalid_address_is_refused_with_a_reason(text, reason):
    """`getaddrinfo` would accept some of them: port 70000 becomes 4464 there."""
    with pytest.raises(ValueError, match=reason):
        parse_address(text)


@pytest.mark.parametrize("given", ["a:1, b:2,", ["a:1", "b:2\n"], ["a:1,b:2"]])
def test_address_lists_are_normalized(given):
    """A variable of the environment often ends up as the only item of a list."""
    assert ("a:1", "b:2") == address_list(given)


@pytest.mark.parametrize("text", ["a:1 b:2", "a:1\nb:2", "a:1;b:2"])
def test_a_list_without_commas_is_not_taken_for_ipv6(text):
    """The error says how to write the list."""
    with pytest.raises(ValueError, match="put commas between"):
        parse_address(text)
