"""The requests about network coordinates."""

from __future__ import annotations
