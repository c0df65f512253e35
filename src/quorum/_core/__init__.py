"""The pure core. `quorum.core` describes it, and has its public names."""
