"""Names among the servers of all data centres."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from catalog._cluster.wan_names import split, wan_certificate_names, wan_name
from catalog.errors import ProtocolError


@given(st.text(min_size=1), st.from_regex(r"[A-Za-z0-9_-]{1,63}", fullmatch=True))
def test_a_wan_name_contains_the_server_and_the_data_centre(server, datacenter):
    """Dots in a server's name do no harm: there are none in a data centre's."""
    assert (server, datacenter) == split(wan_name(server, datacenter))


@pytest.mark.parametrize("name", ["", "s1", ".dc1", "s1.", "s1.dc 1", "s1." + 64 * "x"])
def test_other_names_are_refused(name):
    """Users and client agents have such names."""
    with pytest.raises(ProtocolError, match="not a WAN server name"):
        split(name)


def test_a_certificate_bears_the_name_and_the_role():
    """Both ends prove them."""
    assert ("s1", "server.dc2.catalog") == wan_certificate_names("s1.dc2")
