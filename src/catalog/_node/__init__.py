"""A node of a registry: its components, how it is opened, and the methods that it offers."""
