"""The real wire format, fast enough for a simulation of thousands of members.

One gossip item is contained in thousands of datagrams and read by each member. So each different
item is encoded once and decoded once, and all members share the value. Each datagram is still made
of its bytes, and each message is decoded from them.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache

from rumor._core.effects import Send
from rumor._core.messages import Gossip, GossipItem, Message, Name
from rumor.wire._codec import Wire, encode

ITEMS_MAX = 16_384
"""Size of the encode and decode caches, in items."""


class Codec:
    """The codec of one world."""

    def __init__(self, cluster: str) -> None:
        self.wire = Wire(cluster, "")
        self.encode = lru_cache(maxsize=ITEMS_MAX)(encode)
        self._item = lru_cache(maxsize=ITEMS_MAX)(self._decode_item)

    def pack(self, order: Send) -> bytes:
        """Return the bytes of a datagram."""
        return self.wire.pack(order.recipient, order.data, order.gossip)

    def read(self, order: Send) -> tuple[Message, tuple[GossipItem, ...]]:
        """Return what the reader of a datagram decodes."""
        message = order.message
        if type(message) is not Gossip:  # which has no fields
            message, _ = self.unpack(order.data)
        return message, tuple([self._item(item) for item in order.gossip])

    def unpack(
        self, message: bytes, gossip: Sequence[bytes] = ()
    ) -> tuple[Message, tuple[GossipItem, ...]]:
        """Decode a datagram with this content."""
        return self.wire.unpack(self.wire.pack("", message, gossip))

    def _decode_item(self, item: bytes) -> GossipItem:
        _, (decoded,) = self.unpack(encode(Gossip()), (item,))
        return decoded


def read_by(name: Name, cluster: str, data: bytes) -> tuple[Message, tuple[GossipItem, ...]]:
    """Decode any bytes as the member `name` does, or raise ``ProtocolError``."""
    return Wire(cluster, name).unpack(data)
