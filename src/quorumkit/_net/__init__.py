"""Addresses, listeners, streams and other code shared by all protocols."""
