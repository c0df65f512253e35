"""Services with `replication="gossip"`, which need no server.

local registrations → publisher → `rumor` records → view of each agent → `Lookups` ← servers
"""
