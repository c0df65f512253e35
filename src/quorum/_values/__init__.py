"""Serialization: typed values as CBOR and as columns, their schemas, and their translation."""
