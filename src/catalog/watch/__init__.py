"""Subscriptions: feeds of changes from the servers to a local cache."""
