"""The cluster's recent history, and an overview of its problems."""
