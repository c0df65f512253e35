"""The library's fixtures for access control."""

from tests.catalog.agent.access.conftest import acl, agent, make_token

__all__ = ["acl", "agent", "make_token"]
