"""Sessions, whose lifetime is tied to a TTL, a node and its checks."""
