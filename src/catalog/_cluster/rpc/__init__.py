"""An agent's port, which carries gossip, Raft and RPCs to the agent's offered methods."""
