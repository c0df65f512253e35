"""Cluster formation and repair for any `quorum.Server`: members, bootstrap, autopilot, gossip keys.

Start reading at `membership.py`. Only `settings.py` and `snapshot_downloads.py` know the store:
they answer the operators' requests about it. `catalog.node.replicated` uses the rest without
a store.
"""
