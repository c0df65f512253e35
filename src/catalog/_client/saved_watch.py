"""A watch that starts from its last result on disk; see `BaseCatalog.watch_saved`."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from functools import partial
from inspect import signature
from typing import Any, Generic, TypeVar, get_type_hints

import quorum
from catalog._client.saved_lists import SavedList
from catalog.errors import Unavailable

T = TypeVar("T")


class SavedWatch(AsyncIterator[T], Generic[T]):
    """The async iterator that `watch_saved` returns. It resumes after an outage."""

    def __init__(
        self, watch: quorum.Watch[T], saved: SavedList[quorum.lowlevel.SeenResult] | None, name: str
    ) -> None:
        """`saved` is `None` without a `cache_dir`. `name` names the query in the log."""
        self._watch = watch
        self._saved = saved
        self._name = name
        self._from_disk = False
        self._unread: list[T] = []
        """Holds an answer that arrived just as `__anext__` was cancelled, for its next call."""

    @property
    def from_disk(self) -> bool:
        """True while the last result is the one saved in `cache_dir`, which may be of any age."""
        return self._from_disk

    @property
    def connected(self) -> bool:
        """False during an outage, when the last result may be stale."""
        return self._watch.connected and not self._from_disk

    async def __anext__(self) -> T:
        """Return the next result, or the saved one if the first answer is overdue."""
        if self._saved is None:
            return await anext(self._watch)
        if self._saved.may_use_file:
            return await self._first_result(self._saved)
        if not self._unread:
            await self._read(self._saved)
        return self._take_unread()

    async def _first_result(self, saved: SavedList[quorum.lowlevel.SeenResult]) -> T:
        """Return the first answer, or the saved result if that answer is overdue."""
        read = partial(self._read, saved)
        loaded = await saved.read_or_load(read, f"watch of {self._name}")
        if loaded is None:  # the read has completed
            return self._take_unread()
        self._from_disk = True
        result: T = loaded.result
        return result

    def _take_unread(self) -> T:
        """Return the answer that `_read` has received."""
        self._from_disk = False
        return self._unread.pop()

    async def _read(self, saved: SavedList[quorum.lowlevel.SeenResult]) -> None:
        """Wait for the next result, save it, and put it in `_unread`.

        If the query fails, delete the saved result, and raise the error.
        """
        try:
            result = await anext(self._watch)
        except Unavailable:  # the client is closed
            raise
        except Exception:  # the servers have answered with an error, so the saved result is invalid
            saved.delete()
            raise
        saved.save(quorum.lowlevel.SeenResult(result))  # a copy, as the caller may modify it
        self._unread.append(result)


class ResultCodec:
    """The `Codec` of one query's results."""

    def __init__(self, query: Callable[..., object]) -> None:
        result_type = get_type_hints(query).get("return", Any)
        self._form = quorum.Form(result_type)

    def encode(self, seen: quorum.lowlevel.SeenResult, /) -> bytes:
        """See `Codec.encode`."""
        return self._form.dumps(seen.result)

    def decode(self, saved: bytes, /) -> quorum.lowlevel.SeenResult:
        """See `Codec.decode`."""
        return quorum.lowlevel.SeenResult(self._form.loads(saved), copy=False)


def identify_call(query: Callable[..., object], args: Any, kwargs: Any) -> tuple[object, ...]:
    """Return a key for a call of `query`: its name, and the caller's arguments in encoded form.

    The key is the same in every process. It does not depend on whether an argument is passed by
    position or by keyword, or is left at its default.
    """
    hints = get_type_hints(query)
    call = signature(query).bind(None, *args, **kwargs)  # `None` takes the place of `self`
    call.apply_defaults()
    _self, *arguments = call.arguments.items()
    encoded = []
    for name, value in arguments:
        if value is not quorum.NOW:  # the servers fill in that argument
            form = quorum.Form(hints.get(name, Any))
            encoded.append((name, form.dumps(value)))
    return query.__qualname__, *encoded
