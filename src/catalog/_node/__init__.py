"""A registry node: its components, its start-up, and the methods that it offers."""
