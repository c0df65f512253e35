"""Calls of the replicated class: the way to the servers, and the copies of their results."""
