"""Prepared queries: lookups that are stored under a name."""
