"""Tokens, policies and roles, and the permissions that they give."""
