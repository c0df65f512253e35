"""A replicated object on a server: what `quorum.serve` and `quorum.lowlevel.open_replica` return.

`replica` ties together the object (`quorum._objects`), its server (`quorum._server`) and its callers
(`quorum._calls`). `serve` adds a data directory and a port. `expiry` is the leader's timer.
"""
