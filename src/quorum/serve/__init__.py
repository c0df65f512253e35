"""The command `python -m quorum serve`."""

from quorum.serve.command import main

__all__ = ["main"]
