"""A node of a registry: its features, how it is opened, and the methods that it offers."""
