"""An agent's port: gossip, Raft, and the calls of the methods that the agent offers."""
