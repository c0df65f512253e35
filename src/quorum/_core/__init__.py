"""The sans-IO Raft core. `quorum.core` documents it and exports its public names."""
