"""Instantiates the class given on a command line as `module:Class`."""

from __future__ import annotations

import sys
import traceback
from pathlib import Path
from pkgutil import resolve_name

from quorum.errors import ConfigError


def load_object(target: str) -> object:
    """Return a new instance of `module:Class`; raise `ConfigError` if it cannot be loaded."""
    if "" not in sys.path and str(Path.cwd()) not in sys.path:
        sys.path.insert(0, str(Path.cwd()))  # `python -m` does this, unlike an installed command
    try:
        make = resolve_name(target)
    except (ImportError, AttributeError, ValueError) as error:
        raise ConfigError(
            f"{target} cannot be loaded, {error}: write module:Class, and run this command in the "
            f"module's directory"
        ) from error
    except Exception as error:
        raise ConfigError(f"{target} cannot be loaded, {_describe_with_location(error)}") from error
    if not callable(make):
        raise ConfigError(f"{target} must be a class, or a function that returns a new object")
    try:
        return make()
    except Exception as error:
        raise ConfigError(
            f"{target}() failed, {_describe_with_location(error)}: name a class that needs no "
            f"arguments, or a function that returns a new object"
        ) from error


def _describe_with_location(error: Exception) -> str:
    """Describe an error with the line of the application that has raised it, if there is one."""
    last = traceback.extract_tb(error.__traceback__)[-1]
    is_ours = last.filename == __file__ or last.filename.startswith("<")
    location = "" if is_ours else f" ({last.filename}, line {last.lineno})"
    return f"{type(error).__name__}: {error}{location}"
