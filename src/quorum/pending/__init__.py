"""Matches the requests of callers with their results. Like the core, it performs no I/O."""
