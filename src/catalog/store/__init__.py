"""The replicated store: tables, commands, queries and snapshots."""
