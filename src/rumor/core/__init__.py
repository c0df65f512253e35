"""The protocol without I/O, clock or global randomness: events go in, effects come out."""
