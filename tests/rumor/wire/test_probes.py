"""The shortcut for pings and acks agrees with the general codec."""

from __future__ import annotations

import cbor2
from hypothesis import given
from hypothesis import strategies as st

from rumor.core.messages import Ack, Ping
from rumor.wire.codec import encode, loads
from rumor.wire.encoding import encoded_fields
from rumor.wire.fields import MESSAGES, build
from rumor.wire.probes import read_probe

names = st.text("abw-1 é", min_size=1, max_size=26)
sequences = st.integers(0, 1 << 32) | st.sampled_from([65_535, 65_536, (1 << 32) - 1, 1 << 32])


@given(st.builds(Ping, sequences, names, names) | st.builds(Ack, sequences, names))
def test_both_write_the_same_bytes(message: Ping | Ack) -> None:
    """The shortcut reads them back, or leaves them to the general codec."""
    assert cbor2.dumps(encoded_fields(message)) == encode(message)
    assert read_probe(b"\x82" + encode(message) + b"\x80", 0) in (None, message)


def test_the_shortcut_accepts_nothing_that_the_general_codec_reads_differently() -> None:
    """Each byte of a ping and of an ack takes every value."""
    for message in (Ping(1 << 16, "ab", "ba"), Ack(1 << 16, "ab")):
        good = b"\x82" + encode(message) + b"\x80"
        assert message == read_probe(good, 0)
        for at in range(len(good)):
            for byte in range(256):
                data = good[:at] + bytes((byte,)) + good[at + 1 :]
                if (found := read_probe(data, 0)) is not None:
                    assert build(MESSAGES, loads(data)[0]) == found
