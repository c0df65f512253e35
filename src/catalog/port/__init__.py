"""The one port of an agent, which gossip, Raft and the calls of its own methods share."""
