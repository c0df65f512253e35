"""Services whose instances are gossip records of their agents, and need no server."""
