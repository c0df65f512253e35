"""JSON request bodies, with case-insensitive keys, type checks and size limits.

Go matches object keys case-insensitively, so clients write `name`, `Name` and `NAME`. Some fields
have a second spelling with underscores. A field that is missing or null is empty.
"""

from __future__ import annotations

import json
import math
from collections.abc import Iterable, Iterator, Mapping
from contextlib import nullcontext
from functools import lru_cache
from typing import TYPE_CHECKING, Any, Final

import trio
from attrs import define

from catalog_agent.http.durations import parse_duration
from catalog_agent.http.errors import HttpError

if TYPE_CHECKING:
    from catalog_agent.http.endpoint import HttpRequest

BODY_BYTES_MAX: Final = 2 * 1024 * 1024
"""Size of a JSON body: that of a transaction holds its values as base64."""
BODY_SECONDS_MAX: Final = 30.0
"""A body must arrive within this time, or a slow sender would occupy a connection for ever."""
NUMBER_MAX: Final = 2**64 - 1
"""Numbers above this are refused: JSON can express numbers that no float can hold."""
DEPTH_MAX: Final = 32
"""Levels of objects and lists; the definition of a service needs six."""
CLIENT_CLOSED: Final = 499
"""Status of a request whose client disconnected; no client receives it."""
ARRIVED: Final = "catalog.arrived"
"""A key of the ASGI scope: true if the server has the whole body already, so it needs no timer."""
DEFAULT_ONLY: Final = {"namespace", "partition", "peername"}


@define
class Fields:
    """An object that a client sent; each method returns the value of one field.

    All of them raise `HttpError` if the value has another type.
    """

    where: str
    """Path of the object in the body, for error messages."""
    _values: Mapping[str, Any]
    """The fields by their names in lower case, without underscores."""
    _original: Mapping[str, Any]

    @classmethod
    def of(cls, value: object, where: str) -> Fields:
        """Return the fields of an object; `None` has none.

        Raises:
            HttpError: the value is not an object.

        """
        if value is None:
            value = {}
        if not isinstance(value, (dict, Mapping)):
            raise HttpError(400, f"Request decode failed: {where} must be an object")
        return cls(where, {_normalize_key(key): item for key, item in value.items()}, value)

    def __contains__(self, name: str) -> bool:
        return self._values.get(_normalize_cached(name)) is not None

    def only(self, names: frozenset[str]) -> None:
        """Reject any other fields (see `field_names`), and Consul Enterprise features.

        Empty fields are accepted, because clients send all fields that they know.
        """
        for key, value in self._original.items():
            name = _normalize_key(key)
            if value and (name not in names or (name in DEFAULT_ONLY and value != "default")):
                raise HttpError(400, f"{self.path(key[:100])} is not supported here")

    def is_set(self, name: str) -> bool:
        """Return whether a field has a value that is not empty, zero or false."""
        return bool(self._values.get(_normalize_cached(name)))

    def path(self, name: str) -> str:
        """Return the path of a field in the body, for error messages."""
        return f"{self.where}.{name}" if self.where else name

    def any(self, name: str) -> object:
        """Return a value as it was sent."""
        value: object = self._values.get(_normalize_cached(name))
        return value

    def non_empty(self, *, without: Iterable[str] = ()) -> dict[str, Any]:
        """Return the object as it was sent, without empty fields and without the fields named."""
        left_out = set(map(_normalize_key, without))
        return {
            key: value
            for key, value in self._original.items()
            if value and _normalize_key(key) not in left_out
        }

    def text(self, name: str, default: str = "") -> str:
        """Return a string."""
        value: str = self._get_typed(name, str, "a string", default)
        return value

    def flag(self, name: str, default: bool = False) -> bool:  # noqa: FBT001, FBT002 - as `text`
        """Return true or false."""
        value: bool = self._get_typed(name, bool, "true or false", default)
        return value

    def number(self, name: str, default: int = 0) -> int:
        """Return a whole number."""
        value = self._get_typed(name, (int, float), "a number", default)
        # Infinity and NaN are not whole numbers either.
        if isinstance(value, bool) or value % 1 != 0:
            raise self._type_error(name, "a whole number")
        return int(value)

    def real(self, name: str, default: float = 0.0) -> float:
        """Return any number."""
        value = self._get_typed(name, (int, float), "a number", default)
        if isinstance(value, bool) or not math.isfinite(value):
            raise self._type_error(name, "a number")
        return float(value)

    def texts(self, name: str) -> tuple[str, ...]:
        """Return a list of strings."""
        values = self._get_typed(name, list, "a list of strings", [])
        if not all(isinstance(value, str) for value in values):
            raise self._type_error(name, "a list of strings")
        return tuple(values)

    def reals(self, name: str) -> tuple[float, ...]:
        """Return a list of numbers."""
        values = self._get_typed(name, list, "a list of numbers", [])
        return tuple(Fields.of({"": value}, self.path(name)).real("") for value in values)

    def pairs(self, name: str) -> dict[str, str]:
        """Return an object of strings; the case of its keys matters."""
        values: dict[str, str] = self._get_typed(name, dict, "an object of strings", {})
        if not all(isinstance(value, str) for value in values.values()):
            raise self._type_error(name, "an object of strings")
        return values

    def text_lists(self, name: str) -> Iterator[tuple[str, tuple[str, ...]]]:
        """Yield the names and values of an object of lists of strings."""
        values: dict[str, Any] = self._get_typed(name, dict, "an object of lists of strings", {})
        for key, item in values.items():
            yield key, Fields.of({"": item}, self.path(name)).texts("")

    def objects(self, name: str) -> tuple[Fields, ...]:
        """Return a list of objects."""
        values = self._get_typed(name, list, "a list of objects", [])
        return tuple(
            Fields.of(item, f"{self.path(name)}[{at}]")
            for at, item in enumerate(values)
            if item is not None
        )

    def object(self, name: str) -> Fields:
        """Return an object; a missing one is empty."""
        return Fields.of(self._values.get(_normalize_cached(name)), self.path(name))

    def named(self, name: str) -> Iterator[tuple[str, Fields]]:
        """Yield the names and values of an object of objects."""
        values: dict[str, Any] = self._get_typed(name, dict, "an object of objects", {})
        for key, item in values.items():
            yield key, Fields.of(item, f"{self.path(name)}.{key}")

    def duration(self, name: str) -> float | None:
        """Return a duration in seconds, or `None` if the field is missing or empty."""
        value = self._values.get(_normalize_cached(name))
        if value is None or value == "":
            return None
        try:
            return parse_duration(value, what=self.path(name))
        except ValueError as error:
            raise HttpError(400, f"Request decode failed: {error}") from None

    def _get_typed(self, name: str, kind: Any, what: str, default: Any) -> Any:
        value = self._values.get(_normalize_cached(name))
        if value is None:
            return default
        if not isinstance(value, kind) or (isinstance(value, int) and abs(value) > NUMBER_MAX):
            raise self._type_error(name, what)
        return value

    def _type_error(self, name: str, what: str) -> HttpError:
        return HttpError(400, f"Request decode failed: {self.path(name)} must be {what}")


def _normalize_key(name: str) -> str:
    """Return a key in the form in which keys are compared."""
    return name.replace("_", "").lower()


_normalize_cached: Final = lru_cache(maxsize=1024)(_normalize_key)
"""`_normalize_key` for the names that handlers ask for, which are always the same."""


async def read_bytes(
    call: HttpRequest,
    *,
    limit: int,
    what: str = "Request body",
    seconds: float = BODY_SECONDS_MAX,
) -> bytes:
    """Return the body.

    Raises:
        HttpError: it is larger than `limit` bytes, or did not arrive within `seconds`.

    """
    body = bytearray()
    announced = int(call.header(b"content-length") or 0)
    with nullcontext() if call.scope.get(ARRIVED) else trio.move_on_after(seconds):
        while len(body) <= limit and announced <= limit:
            message = await call.receive()
            if message["type"] == "http.disconnect":
                raise HttpError(CLIENT_CLOSED, f"{what} not complete")
            body += message.get("body", b"")
            if len(body) <= limit and not message.get("more_body"):
                return bytes(body)
        raise HttpError(413, f"{what} too large, max size: {limit} bytes")
    raise HttpError(408, f"{what} not complete after {seconds:g} s")


async def read_fields(call: HttpRequest) -> Fields:
    """Return the object in the body; an empty body is an empty object."""
    return Fields.of(await _read_json(call), "")


async def read_list(call: HttpRequest, what: str) -> tuple[Fields, ...]:
    """Return the list of objects in the body."""
    value = await _read_json(call)
    if not isinstance(value, list):
        raise HttpError(400, "Request decode failed: the body must be a list of objects")
    return tuple(Fields.of(item, f"{what}[{at}]") for at, item in enumerate(value))


async def _read_json(call: HttpRequest) -> Any:
    body = await read_bytes(call, limit=BODY_BYTES_MAX)
    if not body.strip():
        return None
    try:
        value = json.loads(body)
    except (ValueError, RecursionError) as error:
        raise HttpError(400, f"Request decode failed: {error}") from None
    if body.count(b"{") + body.count(b"[") > DEPTH_MAX and _depth(value) > DEPTH_MAX:
        raise HttpError(400, f"Request decode failed: more than {DEPTH_MAX} levels of objects")
    return value


def _depth(value: Any) -> int:
    """Return the number of levels of objects and lists, without recursion."""
    depth = 0
    level = [value]
    while level and depth <= DEPTH_MAX:
        depth += 1
        level = [
            inner
            for item in level
            if isinstance(item, (dict, list))
            for inner in (item.values() if isinstance(item, dict) else item)
        ]
    return depth
