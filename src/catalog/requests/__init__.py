"""Requests that concern several features."""
