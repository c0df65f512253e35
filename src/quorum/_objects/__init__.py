"""Replicated objects: `@command` methods, the types of their values, schemas and snapshots."""
