"""Reads the small files that an agent keeps in its data directory."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

from catalog.errors import StartError

T = TypeVar("T")


def read_saved(path: Path, parse: Callable[[bytes], T], remedy: str) -> T | None:
    """Return the parsed content of a file; `None` if it does not exist.

    Raises:
        StartError: the file cannot be read, or it is damaged; the message then ends with `remedy`.

    """
    try:
        return parse(path.read_bytes())
    except FileNotFoundError:
        return None
    except OSError as error:
        raise StartError(f"{path} cannot be read: {error.strerror}") from error
    except (KeyError, TypeError, ValueError) as error:
        raise StartError(f"{path} is damaged ({error}); {remedy}") from error
