"""Nodes, their services and their checks."""
