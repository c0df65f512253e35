"""Cluster formation and repair: members, bootstrap, autopilot and gossip keys."""
