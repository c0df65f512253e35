"""The pure core. `rumor.core` describes it, and has its public names."""
