"""Which entries a report of divergence may blame."""

import cbor2

from quorum.testing._divergence import is_call


def test_an_entry_that_only_records_schemas_is_not_a_call():
    assert not is_call(cbor2.dumps(["", {}, b"schemas"]))
    assert is_call(cbor2.dumps(["add", {}, b"schemas"]))
