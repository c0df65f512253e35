"""Parses a command line without running it."""

from catalog_agent.cli.app import build_app


def parse(words):
    """Return the arguments with which the command's function would be called."""
    _, bound, _ = build_app(words[0]).parse_args(words, exit_on_error=False)
    bound.apply_defaults()
    return bound.arguments
