"""Which entries a report of divergence may blame."""

import cbor2

from quorum._objects.replicated_object import NEW_LIBRARY_VERSION
from quorum.testing._divergence import is_call


def test_an_activation_is_not_a_call():
    assert not is_call(cbor2.dumps([NEW_LIBRARY_VERSION, {"version": 3}, b"schemas"]))
    assert is_call(cbor2.dumps(["add", {}, b"schemas"]))
