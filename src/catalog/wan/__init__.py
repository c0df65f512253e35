"""Several data centres: their servers form a gossip pool, and forward requests to each other.

    view      the members of the pool with their distances; pure
    bridge    keeps the pool in agreement with the gossip of this data centre; pure
    pool      the gossip in the pool
    route     forwards requests to other data centres

Each data centre has its own gossip, Raft cluster and catalog, and works without the others. Servers
of different data centres connect at `bind_wan`.
"""
