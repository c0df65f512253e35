"""Addresses, listeners and streams, and what all protocols share."""
