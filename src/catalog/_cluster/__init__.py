"""Forms and repairs the cluster of any replicated class: members, bootstrap, autopilot, keys.

Start reading at `membership.py`. Nothing here depends on the registry, so `catalog.open_replica`
uses the same code.
"""
