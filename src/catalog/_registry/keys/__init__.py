"""The key-value store, whose keys sessions can hold as locks."""
