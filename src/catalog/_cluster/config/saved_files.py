"""The small files that an agent keeps in its data directory."""

from __future__ import annotations

import json
from collections.abc import Callable
from functools import cache
from logging import WARNING
from pathlib import Path
from typing import Final, Generic, TypeVar
from uuid import UUID

import trio
from attrs import frozen
from cattrs import Converter

from catalog._cluster.log import log_event
from catalog.errors import StartError
from quorumkit._durable_files import write_durably
from quorumkit._net.versions import check_format

T = TypeVar("T")

FORMAT: Final = 3
"""The version that each JSON file names under the key `format`. Other unknown keys are ignored, and
lost at the next write."""

UNNAMED_FORMAT: Final = 2
"""The version of a JSON file without a `format` key, which is refused as old, not as damaged."""


@frozen
class SavedFile(Generic[T]):
    """A file with one value, which people can read: JSON if its name says so, else one line."""

    directory: Path | None
    """The data directory; `None` if the agent has none, so that nothing is saved."""
    name: str
    kind: type[T]
    remedy: str
    """The advice for the operator if the file is damaged."""

    def __str__(self) -> str:
        if self.directory is None:
            return self.name
        return str(self.directory / self.name)

    def load(self) -> T | None:
        """Return the value; `None` if there is no file. See `read_saved` for the errors."""
        if self.directory is None:
            return None
        return read_saved(self.directory / self.name, self._parse, self.remedy)

    def save(self, value: T) -> None:
        """Replace the file durably; only its owner may read it, because it may contain secrets.

        Without a `directory`, nothing is saved.

        Raises:
            OSError: the file cannot be written.

        """
        if self.directory is None:
            return
        data = self._serialize(value)
        self.directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        write_durably(self.directory / self.name, data, mode=0o600)

    async def try_to_save(self, value: T) -> bool:
        """Like `save`, but in a thread. If that fails, log the error and return false."""
        try:
            await trio.to_thread.run_sync(self.save, value)
        except OSError as error:
            text = "%(file)s cannot be written: %(error)s"
            log_event(WARNING, "not_saved", text, file=str(self), error=str(error))
            return False
        return True

    @property
    def _is_json(self) -> bool:
        return self.name.endswith(".json")

    def _serialize(self, value: T) -> bytes:
        """Encode the file's content. A JSON file also records its format version."""
        plain = _converter().unstructure(value, self.kind)
        if not self._is_json:
            return f"{plain}\n".encode()
        text = json.dumps({"format": FORMAT} | plain, indent=2)
        return f"{text}\n".encode()

    def _parse(self, data: bytes) -> T:
        """Decode the file's content; raise `StartError` if its format version is unsupported."""
        plain = json.loads(data) if self._is_json else data.decode().strip()
        if isinstance(plain, dict):
            file_format = plain.pop("format", UNNAMED_FORMAT)
            check_format(file_format, FORMAT, file=self, error=StartError)
        return _converter().structure(plain, self.kind)


def read_saved(path: Path, parse: Callable[[bytes], T], remedy: str) -> T | None:
    """Return the parsed content of a file; `None` if it does not exist.

    Raises:
        StartError: the file cannot be read, or it is corrupt; the message then ends with `remedy`.

    """
    try:
        return parse(path.read_bytes())
    except FileNotFoundError:
        return None
    except OSError as error:
        raise StartError(f"{path} cannot be read: {error.strerror}") from error
    except (AttributeError, KeyError, TypeError, ValueError) as error:
        raise StartError(
            f"{path} is damaged, or belongs to another release ({error!r:.200}); {remedy}"
        ) from error


@cache
def _converter() -> Converter:
    """Return the converter between saved values and plain data; it never coerces a scalar."""
    converter = Converter(detailed_validation=False, omit_if_default=True)
    converter.register_unstructure_hook(UUID, str)
    converter.register_structure_hook(UUID, lambda text, _: UUID(text))
    for kind in (str, int, bool):
        converter.register_structure_hook(kind, _require_exact_type)
    return converter


def _require_exact_type(value: object, kind: type) -> object:
    if type(value) is not kind:
        raise TypeError(f"expected {kind.__name__}, not {type(value).__name__}")
    return value
