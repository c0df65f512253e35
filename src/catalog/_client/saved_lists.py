"""The last answer of each `subscribe` and `watch_saved`, for a program that starts in an outage.

A list's *key* consists of the client's settings, the query and the token. It contains credentials,
so it is never stored: its hash names the file, and it signs the contents. A file is an HMAC
followed by the CBOR of the cluster's ID and the answer.

Files are replaced atomically, so processes can share a directory. Only worker threads touch it,
so a slow disk delays no subscription.
"""

from __future__ import annotations

import atexit
import hmac
import os
import threading
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import cache, partial
from hashlib import sha256
from logging import WARNING
from pathlib import Path
from typing import Any, Final, Generic, Protocol, TypeAlias, TypeVar

import cbor2
import trio

import quorum
from catalog._cluster.log import log_event
from catalog._cluster.rpc.identity import ClusterIdentity
from catalog._cluster.validation import evolve_unchecked
from catalog._registry.services.values import Instance
from quorumkit._bounded import LogOnce
from quorumkit._durable_files import write_durably
from quorumkit._net.strict_cbor import load_message
from quorumkit._tasks.nursery import background_tasks

T = TypeVar("T")
Instances: TypeAlias = tuple[Instance, ...]

FORMAT: Final = 1
"""Part of each key, so that releases with different formats use different files."""
SUFFIX: Final = ".instances"
FILES_MAX: Final = 4096
"""The limit on lists in one directory. Beyond it, the least recently written ones are deleted."""
SAVE_SECONDS: Final = 1.0
"""The minimum time between two writes. Changes in between are coalesced."""
CLOSE_SECONDS: Final = 2.0
"""How long a client that closes waits for its last write."""
FIRST_ANSWER_SECONDS: Final = 1.0
"""How long a reader waits for its first answer before it gets the saved one."""
SIGNATURE_BYTES: Final = sha256().digest_size
NAME_DIGITS: Final = 32
"""The number of hexadecimal digits in a file's name."""


class Codec(Protocol[T]):
    """Converts one kind of answer to and from the values of CBOR. Worker threads call it."""

    def encode(self, answer: T, /) -> object:
        """Return an answer as a value that CBOR can encode."""

    def decode(self, saved: Any, /) -> T:
        """Return the answer that was saved. May raise any error if it no longer fits its type."""


class InstancesCodec:
    """The `Codec` of a subscription."""

    def __init__(self) -> None:
        self._form = quorum.Form(Instances)

    def encode(self, instances: Instances, /) -> object:
        """Return the instances without the credentials of their checks."""
        redacted = []
        for instance in instances:
            service = instance.service.without_credentials()
            redacted.append(evolve_unchecked(instance, service=service))
        return self._form.plain(tuple(redacted))

    def decode(self, saved: Any, /) -> Instances:
        """See `Codec.decode`."""
        return tuple(self._form.typed(saved))


class SavedList(Generic[T]):
    """The saved answer of one subscription or watch. `query` is a service's name, or a call."""

    def __init__(
        self, directory: ListDirectory, datacenter: str, query: object, token: str, codec: Codec[T]
    ) -> None:
        self.may_use_file: bool = True
        """False once an answer has arrived, or the file was tried."""
        self._directory = directory
        self._codec = codec
        key_parts = (FORMAT, directory.settings, datacenter, query, token)
        self._key = repr(key_parts).encode()
        self._has_answer = False
        self._answer: T | None = None
        """The argument of the last `save`, if `_has_answer`."""
        self._overdue_at: float | None = None
        """When the first read is overdue; `None` until it begins."""
        load_file = partial(directory.load, self._key, codec)
        self._load_once = cache(load_file)
        self._load_lock = threading.Lock()

    async def read_or_load(self, read: Callable[[], Awaitable[None]], reader: str) -> T | None:
        """Run the first `read`. If it is overdue, cancel it and return the saved answer instead.

        Return `None` if `read` has completed. If no answer is saved, `read` is never cancelled.
        `reader` names the subscription or watch in the log.

        If this call is cancelled, the next one keeps its deadline, and reuses a load that has
        begun.
        """
        if self._overdue_at is None:
            self._overdue_at = trio.current_time() + FIRST_ANSWER_SECONDS
        saved: T | None = None

        async def load_when_overdue(overdue_at: float, reading: trio.CancelScope) -> None:
            nonlocal saved
            await trio.sleep_until(overdue_at)
            saved = await self.load()
            if saved is None:
                self.may_use_file = False
            else:
                reading.cancel()

        async with background_tasks() as nursery:
            nursery.start_soon(load_when_overdue, self._overdue_at, nursery.cancel_scope)
            await read()
            return None
        # The saved answer has cancelled the read.
        self.may_use_file = False
        text = "%(subscription)s: the registry has not answered, so the saved list is used"
        log_event(WARNING, "saved_list_used", text, subscription=reader)
        return saved

    async def load(self) -> T | None:
        """Return the saved answer, or `None` if it is not usable or a new one has arrived."""

        def load_with_lock() -> T | None:
            with self._load_lock:  # the thread of a cancelled call may still be loading
                return self._load_once()

        saved = await trio.to_thread.run_sync(load_with_lock, abandon_on_cancel=True)
        return None if self._has_answer else saved

    def save(self, answer: T | None) -> None:
        """Schedule an answer to be written to disk. If `answer` is `None`, the file is deleted."""
        is_new = not self._has_answer or answer != self._answer
        if is_new:
            self.may_use_file = False
            self._has_answer = True
            self._answer = answer
            self._directory.save(self._key, answer, self._codec)

    def delete(self) -> None:
        """Schedule the file to be deleted, because the saved answer is no longer valid."""
        self.save(None)


class ListDirectory:
    """The `cache_dir` of one client. Its first failure is logged, and none is raised."""

    def __init__(self, path: Path, settings: str, identity: ClusterIdentity) -> None:
        """`settings` describes how the client finds and recognizes its cluster."""
        self.settings = settings
        self._path = path
        self._identity = identity
        self._pending: dict[bytes, tuple[Any, Codec[Any]]] = {}
        self._has_pending = trio.Event()
        self._write_lock = threading.Lock()
        """Keeps an abandoned thread from overwriting a later list."""
        self._warnings = LogOnce()

    def load(self, key: bytes, codec: Codec[T]) -> T | None:
        """Return a saved answer, or `None` if it is missing, unusable or from another cluster."""
        try:
            return self._read(key, codec)
        except FileNotFoundError:
            return None
        except (OSError, ValueError) as error:
            self._warn_once(error)
            return None

    def save(self, key: bytes, answer: T | None, codec: Codec[T]) -> None:
        """Queue an answer for `run` to write. If `answer` is `None`, the file is deleted."""
        self._pending[key] = answer, codec
        self._has_pending.set()

    async def run(self) -> None:
        """Write the pending lists periodically. When cancelled, write those that remain."""
        pid = os.getpid()

        @atexit.register
        def write_at_exit() -> None:
            """Write the pending lists if the program exits without having closed its client."""
            if os.getpid() == pid:  # the child of a `fork` may have inherited a held lock
                self._write_pending()

        try:
            while True:
                await self._has_pending.wait()
                self._has_pending = trio.Event()
                await trio.to_thread.run_sync(self._write_pending, abandon_on_cancel=True)
                await trio.sleep(SAVE_SECONDS)
        finally:
            atexit.unregister(write_at_exit)
            with trio.move_on_after(CLOSE_SECONDS, shield=True):
                await trio.to_thread.run_sync(self._write_pending, abandon_on_cancel=True)

    def _file_of(self, key: bytes) -> Path:
        name = sha256(key).hexdigest()[:NAME_DIGITS]
        return self._path / f"{name}{SUFFIX}"

    def _read(self, key: bytes, codec: Codec[T]) -> T | None:
        """Return a saved answer, or `None` if it is another cluster's.

        Raises:
            OSError: the file is missing or unreadable.
            ValueError: the file is damaged, or the answer no longer fits its type.

        """
        file = self._file_of(key)
        data = file.read_bytes()
        signature = data[:SIGNATURE_BYTES]
        body = data[SIGNATURE_BYTES:]
        if not hmac.compare_digest(signature, _sign(key, body)):
            raise ValueError(f"{file.name} is damaged, and the next answer will replace it")
        cluster_id, saved = load_message(body)
        current_id = self._identity.id  # empty until an agent has answered
        is_other_cluster = bool(current_id) and not ClusterIdentity(cluster_id).accepts(current_id)
        if is_other_cluster:
            return None
        try:
            return codec.decode(saved)
        except Exception as error:  # the validators of a user's class may raise anything
            raise ValueError(f"{file.name} no longer fits its type, {error!r:.200}") from error

    def _write_pending(self) -> None:
        """Write the pending lists, unless an earlier write is still stuck on the disk."""
        has_lock = self._write_lock.acquire(timeout=CLOSE_SECONDS)
        if not has_lock:
            return
        try:
            for key in list(self._pending):
                self._write_or_requeue(key)
        finally:
            self._write_lock.release()

    def _write_or_requeue(self, key: bytes) -> None:
        """Write one pending list. If that fails, queue it again, unless a newer one has arrived."""
        answer, codec = self._pending.pop(key)
        try:
            self._write(key, answer, codec)
        except Exception as error:  # noqa: BLE001 - a user's hook may raise anything
            self._pending.setdefault(key, (answer, codec))
            self._warn_once(error)

    def _write(self, key: bytes, answer: T | None, codec: Codec[T]) -> None:
        """Replace a list's file, or delete it if `answer` is `None`."""
        file = self._file_of(key)
        is_new = not file.exists()
        is_empty_or_deleted = not answer
        if is_empty_or_deleted:
            # An empty list is written below. Deleting first removes the old list even if that
            # write fails on a full disk.
            file.unlink(missing_ok=True)
        if answer is None:
            return
        body = cbor2.dumps([self._identity.id, codec.encode(answer)])
        self._path.mkdir(mode=0o700, parents=True, exist_ok=True)
        signature = _sign(key, body)
        write_durably(file, signature + body, mode=0o600, shared=True)
        if is_new:
            self._delete_excess_files()

    def _delete_excess_files(self) -> None:
        """Delete the oldest files beyond `FILES_MAX`. New tokens and crashes leave files behind."""
        name_pattern = "[0-9a-f]" * NAME_DIGITS
        files = list(self._path.glob(f"{name_pattern}{SUFFIX}*"))  # includes temporary files
        if len(files) <= FILES_MAX:
            return
        with suppress(FileNotFoundError):  # another process is deleting the same files
            oldest_first = sorted(files, key=lambda file: file.stat().st_mtime_ns)
            for file in oldest_first[:-FILES_MAX]:
                file.unlink()

    def _warn_once(self, error: Exception) -> None:
        if self._warnings.is_new("cache_failed"):
            text = (
                "cache_dir %(directory)s: %(error)s. This program continues, but one that starts "
                "during an outage may find no saved list, or an outdated one"
            )
            log_event(WARNING, "cache_failed", text, directory=str(self._path), error=str(error))


def _sign(key: bytes, body: bytes) -> bytes:
    # HMAC replaces a long key by its hash, which the file's name reveals. The prefix prevents that.
    return hmac.digest(b"signature" + key, body, sha256)
