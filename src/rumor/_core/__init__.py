"""The sans-IO core. `rumor.core` describes it and exports its public names."""
