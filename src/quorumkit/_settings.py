"""Load settings from a TOML file and from environment variables into attrs classes."""

from __future__ import annotations

import os
import re
import tomllib
from collections.abc import Container, Iterable
from pathlib import Path
from typing import Any, Final

from attrs import NOTHING, Attribute, fields

from quorumkit._text_files import read_text_file

_SERVICE_LINK: Final = re.compile(r"_(PORT|SERVICE_HOST)(_|$)")
"""Kubernetes sets such variables for each service, whose name may begin like our prefix."""


def read(
    path: str | Path | None, prefix: str, *, tables: Container[str], error: type[Exception]
) -> tuple[dict[str, Any], str]:
    """Return the settings from a file and from variables with `prefix`, and the sources' names.

    Variables override the file. `PREFIX_RAFT_HEARTBEAT` is `heartbeat` in the table `raft`.
    Raises `error`, the caller's own class, if the file cannot be used.
    """
    found = {} if path is None else _read_file(Path(path), error)
    for name, value in _read_environment(prefix, tables).items():
        both = isinstance(value, dict) and isinstance(found.get(name), dict)
        found[name] = found[name] | value if both else value
    return found, f"{prefix}..." if path is None else f"{prefix}... and {path}"


def from_table(kind: Any, table: object, where: str, *, error: type[Exception]) -> Any:
    """Build an instance of the attrs class `kind` from a table whose keys are its fields.

    Invalid input raises the exception class `error`, with a message that starts with `where`.
    """
    if not isinstance(table, dict):
        raise error(f"{where} must be a table")
    refuse_unknown(kind, table, where, error=error)
    for name, field in _settings_of(kind).items():
        if field.default is NOTHING and name not in table:
            raise error(f"{where}: {name} is missing")
    try:
        return kind(**table)
    except (error, TypeError, ValueError) as cause:
        raise error(f"{where}: {cause}") from cause


def refuse_unknown(kind: Any, names: Iterable[str], where: str, *, error: type[Exception]) -> None:
    """Raise `error` if one of `names` is not a setting of the attrs class `kind`."""
    known = _settings_of(kind)
    if unknown := sorted(set(names) - known.keys()):
        raise error(f"{where} has no setting {unknown[0]!r}; there are: {', '.join(known)}")


def _settings_of(kind: Any) -> dict[str, Attribute[Any]]:
    """Return the fields that a user may set. `tuning` is internal."""
    return {field.name: field for field in fields(kind) if field.init and field.name != "tuning"}


def _read_file(path: Path, error: type[Exception]) -> dict[str, Any]:
    try:
        return tomllib.loads(read_text_file(path))
    except OSError as cause:
        raise error(f"{path} cannot be read: {cause.strerror}") from cause
    except ValueError as cause:  # includes TOMLDecodeError and UnicodeDecodeError
        raise error(f"{path} is not valid TOML: {cause}") from cause


def _read_environment(prefix: str, tables: Container[str]) -> dict[str, Any]:
    settings: dict[str, Any] = {}
    for variable, text in os.environ.items():
        if not variable.startswith(prefix) or _SERVICE_LINK.search(variable):
            continue
        name = variable.removeprefix(prefix).lower()
        table, _, rest = name.partition("_")
        if table in tables:
            settings.setdefault(table, {})[rest] = _parse_value(text)
        else:
            settings[name] = text
    return settings


def _parse_value(text: str) -> Any:
    """Parse a string as a number or a boolean if possible; otherwise return it unchanged."""
    try:
        return tomllib.loads(f"value = {text}")["value"]
    except tomllib.TOMLDecodeError:
        return text
