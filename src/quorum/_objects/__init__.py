"""Replicated objects: `@command` methods, tables, guards and snapshots."""
