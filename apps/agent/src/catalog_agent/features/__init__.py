"""The features that the agent adds to the standard registry of the library."""
