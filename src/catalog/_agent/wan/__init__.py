"""WAN federation: servers in several data centres share a gossip pool and forward calls.

    view      the members of the pool with their distances; pure
    pool      the gossip in the pool
    route     passes calls, and the bytes of quorum's clients, to other data centres

Each data centre has its own gossip, Raft cluster and catalog, and works without the others. Servers
of different data centres connect at `bind_wan`.
"""
