"""What the tests know about the standard registry as a whole."""

from __future__ import annotations

from catalog import STANDARD
from catalog.node.feature import requests_of
from catalog.node.running import kernel_requests

REQUESTS = tuple(requests_of(kernel_requests(), STANDARD))
"""The types of all requests."""
