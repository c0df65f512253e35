"""A registry node: its components, its startup, and the methods that it offers."""
