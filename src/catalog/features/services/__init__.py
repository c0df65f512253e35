"""Nodes with their services and checks."""
