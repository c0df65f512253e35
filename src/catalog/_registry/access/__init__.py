"""Tokens, the policies that they carry, and the decision for each call.

See docs/registries/access-control.md.
"""
