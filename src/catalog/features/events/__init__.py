"""User events: small messages to all agents, carried by gossip."""
