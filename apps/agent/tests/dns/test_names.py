"""The meaning of names."""

from __future__ import annotations

from ipaddress import ip_address

import pytest
from hypothesis import given
from hypothesis import strategies as st

from catalog_agent.dns.names import (
    AddressName,
    Apex,
    EmptyNonTerminal,
    ForeignName,
    Meaning,
    NodeName,
    QueryName,
    ReverseName,
    ServiceName,
    UnknownName,
    parse_name,
)


def parse(name: str) -> tuple[Meaning, str]:
    """Parse a name; the registry's domains are `consul` and `sd.local`."""
    return parse_name(tuple(name.split(".")), domains=(("consul",), ("sd", "local")))


@pytest.mark.parametrize(
    ("name", "meaning"),
    [
        ("consul", Apex()),
        ("Sd.Local", Apex()),
        ("web.service.consul", ServiceName("web")),
        ("web.SERVICE.sd.local", ServiceName("web")),
        ("Web.service.consul", ServiceName("Web")),
        ("blue.web.service.consul", ServiceName("web", "blue")),
        ("v1.2.web.service.consul", ServiceName("web", "v1.2")),
        ("_web._tcp.service.consul", ServiceName("web")),
        ("_web._UDP.service.consul", ServiceName("web")),
        ("_web._blue.service.consul", ServiceName("web", "blue")),
        ("db1.node.consul", NodeName("db1")),
        ("db1.rack.node.consul", NodeName("db1.rack")),
        ("near.query.consul", QueryName("near")),
        ("near.web.query.consul", QueryName("near.web")),
        ("_near._tcp.query.consul", QueryName("near")),
        ("7f000001.addr.consul", AddressName(ip_address("127.0.0.1"))),
        ("fe80" + "0" * 27 + "1.addr.consul", AddressName(ip_address("fe80::1"))),
        ("4.3.2.1.in-addr.arpa", ReverseName(ip_address("1.2.3.4"))),
        ("1." + "0." * 27 + "0.8.e.f.ip6.arpa", ReverseName(ip_address("fe80::1"))),
    ],
)
def test_each_kind_of_dns_name_is_parsed(name, meaning):
    """The registry's own names keep their case."""
    assert (meaning, "") == parse(name)


@pytest.mark.parametrize("form", ["{}", "{}.dc", "default.ns.default.ap.{}.dc", "default.ap.{}.dc"])
@pytest.mark.parametrize(
    ("name", "meaning"),
    [
        ("web.service.", ServiceName("web")),
        ("blue.web.service.", ServiceName("web", "blue")),
        ("_web._tcp.service.", ServiceName("web")),
        ("db1.rack.node.", NodeName("db1.rack")),
        ("near.query.", QueryName("near")),
        ("7f000001.addr.", AddressName(ip_address("127.0.0.1"))),
        ("service.", EmptyNonTerminal()),
        ("", EmptyNonTerminal()),
        ("web.x.", UnknownName()),
        ("x.", UnknownName()),
    ],
)
def test_a_data_centre_label_may_follow_the_lookup_type(form, name, meaning):
    """It may be marked with `dc`, and stand behind the default namespace and partition."""
    assert (meaning, "dc2") == parse(f"{name}{form.format('dc2')}.consul")
    assert (meaning, "DC2") == parse(f"{name}{form.format('DC2')}.sd.local")


def test_a_data_centre_may_be_called_dc():
    """It needs no marker, like any other data centre."""
    assert (ServiceName("web"), "dc") == parse("web.service.dc.consul")
    assert (ServiceName("web"), "dc") == parse("web.service.dc.dc.consul")


@pytest.mark.parametrize(
    "name",
    ["service.consul", "_tcp.service.consul", "_tcp.query.consul", "dc.consul", "ap.consul"],
)
def test_empty_non_terminal_names_exist(name):
    """Resolvers that ask label by label would otherwise stop there."""
    assert (EmptyNonTerminal(), "") == parse(name)


@pytest.mark.parametrize("name", ["7f00000g.addr.consul", "7f.1.addr.consul"])
def test_a_name_of_the_domain_that_cannot_exist_is_unknown(name):
    """The server is responsible for it, and says that it does not exist."""
    assert (UnknownName(), "") == parse(name)


@pytest.mark.parametrize("name", ["example.org", "consul.org", "x.in-addr.arpa", "1.ip6.arpa"])
def test_names_of_other_domains_are_foreign(name):
    """Recursors may know them."""
    assert (ForeignName(), "") == parse(name)


@given(st.lists(st.text(max_size=9), max_size=6))
def test_every_name_can_be_parsed(labels):
    """No label raises an exception, with one of our domains behind it or not."""
    for behind in ((), ("consul",), ("service", "consul"), ("addr", "consul"), ("ip6", "arpa")):
        parse_name((*labels, *behind), domains=(("consul",),))
