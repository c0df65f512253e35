"""Calls to the replicated class: routing to the servers, and caching of results."""
