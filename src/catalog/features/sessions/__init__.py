"""Sessions, their expiry, and the locks that depend on them."""
