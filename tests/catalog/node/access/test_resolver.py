"""Resolvers hold the secrets of tokens."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from catalog.features.acl.resolver import RemoteResolver, ReplicaResolver
from catalog.needs import Access


@pytest.mark.parametrize("kind", [ReplicaResolver, RemoteResolver])
def test_a_resolver_does_not_show_secrets(kind):
    """Error reporters print the local variables of a traceback."""
    assert "s3cret" not in repr(kind(Mock(), "dc1", Access.DENY, callers={"s3cret": Mock()}))
