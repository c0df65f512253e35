"""Settings of the DNS interface."""

from __future__ import annotations

import pytest

from catalog.errors import ConfigError
from catalog_agent.dns.settings import DnsSettings


def test_the_defaults_are_those_of_consul():
    """The domain is `consul`, and records are not cached."""
    settings = DnsSettings()

    assert ("consul", 0, 0, ()) == (
        settings.domain,
        settings.node_ttl,
        settings.service_ttl,
        settings.recursors,
    )


@pytest.mark.parametrize(
    "wrong",
    [
        {"domain": ""},
        {"domain": "."},
        {"domain": "a..b"},
        {"alt_domain": "x" * 64},
        {"node_ttl": -1},
        {"service_ttl": 1.5},
        {"recursors": ("8.8.8.8",)},
        {"recursor_timeout": 0},
    ],
)
def test_an_invalid_setting_is_refused(wrong):
    """The error names the setting."""
    with pytest.raises(ConfigError, match=next(iter(wrong)).rstrip("s")):
        DnsSettings(**wrong)


def test_recursors_may_be_a_comma_separated_string():
    """They have the form of all lists of addresses."""
    assert ("a:53", "b:53") == DnsSettings(recursors="a:53, b:53").recursors
