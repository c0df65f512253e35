"""Key operations on all members of a running cluster.

Each operation is a query (:mod:`rumor._core.queries`), so it is encrypted with the current key, and
each member reports its result. A rotation takes three operations, each finished on all members
before the next begins: *install* the new key, *use* it, and *remove* the old one.

`use` and `remove` first list every member's keys, and stop if they would lock a member out. They
also stop while any member considers another failed, because the failed member may merely be
partitioned and still use the old key. Every member is asked, since a newcomer does not learn of
earlier failures.

An answer contains the member's key fingerprints, primary first, followed by any error message::

    count(1) fingerprint(8) … text
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from types import MappingProxyType
from typing import Final

from attrs import define, field, frozen

from rumor._core.messages import EventKey, Name, Query
from rumor._errors import ConfigError, KeysIncomplete, ProtocolError
from rumor._keyring import FINGERPRINT_BYTES, Keyring
from rumor._trio.polls import Poll, Response

RESERVED: Final = "_rumor."
"""The prefix of the agents' internal queries, which users do not receive."""

KEYS_QUERY: Final = "_rumor.keys"
"""The name of the queries that carry key operations."""

KEYS_RELAYS: Final = 2
"""The number of members that relay each answer."""

ATTEMPTS: Final = 3
"""The number of times that an operation is sent to members that do not answer."""

NAMES_BYTES_MAX: Final = 400
"""An operation is repeated only for the missing members if their names fit into this."""

ERROR_BYTES_MAX: Final = 200

LIST = b"l"
INSTALL = b"i"
USE = b"u"
REMOVE = b"r"
CHECK = b"c"
"""Like `LIST`, but it fails at a member that counts another as failed."""
_RETRY_HINT = "Repeat the call when all members answer"


@frozen
class Held:
    """The fingerprints of one member's keys, primary first."""

    fingerprints: tuple[str, ...]
    error: str = ""


@frozen
class KeyReport:
    """The result of one key operation."""

    held: Mapping[Name, Held]
    """The current keys of each member that answered."""
    silent: tuple[Name, ...]
    """Members that did not answer; their keys are unknown."""

    @property
    def failed(self) -> Mapping[Name, str]:
        """The error message from each member on which the operation failed."""
        return {name: held.error for name, held in self.held.items() if held.error}

    @property
    def is_complete(self) -> bool:
        """True if the operation succeeded on every live member."""
        return not self.silent and not self.failed

    @property
    def keys(self) -> Mapping[str, int]:
        """The number of members that have each key, by fingerprint."""
        return Counter(key_id for held in self.held.values() for key_id in held.fingerprints)

    @property
    def primary(self) -> Mapping[str, int]:
        """The number of members that encrypt with each key, by fingerprint."""
        return Counter(held.fingerprints[0] for held in self.held.values())

    def __str__(self) -> str:
        total = len(self.held) + len(self.silent)
        parts = [f"{len(self.held) - len(self.failed)} of {total} members succeeded"]
        parts += [f"{name} could not: {error}" for name, error in sorted(self.failed.items())]
        if self.silent:
            parts.append(f"no answer from {', '.join(self.silent)}")
        return "; ".join(parts)


@define
class ClusterKeys:
    """Operations on the keyrings of all members; see :attr:`rumor.Agent.keys`."""

    _keyring: Keyring
    _send_query: Callable[[bytes, Sequence[Name]], AbstractAsyncContextManager[Poll]]
    """Sends an operation to these members, or to all if there are no names."""
    _live_members: Callable[[], list[Name]]
    _failed_members: Callable[[], list[Name]]
    _last_operation: EventKey | None = field(default=None, init=False)
    """The latest operation that was carried out; older ones that arrive late are refused."""

    async def list(self) -> KeyReport:
        """Report which keys each member holds."""
        return await self._broadcast_operation(LIST)

    async def install(self, key: bytes) -> KeyReport:
        """Install a decryption key on every member.

        Raises :class:`~rumor.KeysIncomplete` unless every live member installed it. It is safe to
        retry.
        """
        return _require_complete(
            "install",
            await self._broadcast_operation(INSTALL, _validated_key(key)),
            "no member uses it yet",
        )

    async def use(self, key: bytes, *, force: bool = False) -> KeyReport:
        """Make this key the primary key on every member.

        Raises :class:`~rumor.KeysIncomplete` if a member lacks the key, if the operation fails on a
        member, or if any member is marked as failed. Pass `force` to proceed despite failed
        members, which locks them out.
        """
        fingerprint = Keyring.fingerprint(_validated_key(key))
        held = await self._list_keys_before("use", force=force)
        lacking = [name for name, keys in held.held.items() if fingerprint not in keys.fingerprints]
        if lacking:
            raise KeysIncomplete(
                f"use: {', '.join(lacking)} would be cut off, for lack of the key {fingerprint}; "
                f"install it first",
                held,
            )
        return _require_complete(
            "use", await self._broadcast_operation(USE, key), "all of them read both keys"
        )

    async def remove(self, key: bytes, *, force: bool = False) -> KeyReport:
        """Remove a key from every member.

        Raises :class:`~rumor.KeysIncomplete` if a member still encrypts with the key, if the
        operation fails on a member, or if any member is marked as failed. Pass `force` to proceed
        despite failed members, which locks them out.
        """
        return await self._remove(Keyring.fingerprint(_validated_key(key)), force=force)

    async def rotate(self, key: bytes, *, force: bool = False) -> KeyReport:
        """Install a new key on every member, make it the primary key, and remove all others.

        Raises :class:`~rumor.KeysIncomplete` as soon as a step fails to complete everywhere. The
        cluster keeps working, and it is safe to retry. See :meth:`use` for `force`.
        """
        await self.install(key)
        report = await self.use(key, force=force)
        for other in sorted(report.keys.keys() - {Keyring.fingerprint(key)}):
            report = await self._remove(other, force=force)
        return report

    def execute(self, query: Query) -> bytes:
        """Carry out the operation in a query, and return the answer."""
        error = ""
        try:
            self._apply_operation(query)
        except ConfigError as refused:
            error = str(refused)
        ring = self._keyring
        keys = (ring.primary, *(key for key in ring.keys if key != ring.primary))
        fingerprints = b"".join(bytes.fromhex(ring.fingerprint(key)) for key in keys)
        return bytes((len(keys),)) + fingerprints + error.encode()[:ERROR_BYTES_MAX]

    def _apply_operation(self, query: Query) -> None:
        operation = query.payload[:1]
        key = query.payload[1:]
        if operation == CHECK and (failed := self._failed_members()):
            raise ConfigError(f"it counts {', '.join(failed)} as failed")
        if operation in (LIST, CHECK):
            return
        if self._last_operation is not None and query.key < self._last_operation:
            raise ConfigError("a later order came first")
        self._last_operation = query.key
        match operation:
            case b"i":
                self._keyring.install(key)
            case b"u":
                self._keyring.use(key)
            case b"r":
                for installed in self._keyring.keys:
                    if self._keyring.fingerprint(installed) == key.hex():
                        self._keyring.remove(installed)
            case _:
                raise ConfigError(f"unknown order {operation!r}")

    async def _remove(self, key_id: str, *, force: bool) -> KeyReport:
        """Let all members remove a key that we may not hold ourselves, by its fingerprint."""
        key_report = await self._list_keys_before("remove", force=force)
        primary_users = [
            name for name, keys in key_report.held.items() if keys.fingerprints[0] == key_id
        ]
        if primary_users:
            raise KeysIncomplete(
                f"remove: {', '.join(primary_users)} would be cut off, because they use the key "
                f"{key_id}; let them use another one first",
                key_report,
            )
        report = await self._broadcast_operation(REMOVE, bytes.fromhex(key_id))
        return _require_complete("remove", report, "no member uses it any more")

    async def _list_keys_before(self, step: str, *, force: bool) -> KeyReport:
        """Return the keys of all members, or refuse the step if any member's keys are unknown."""
        report = await self._broadcast_operation(LIST if force else CHECK)
        if report.failed:
            raise KeysIncomplete(
                f"{step}: {report}. A failed member that still runs would be cut off for good. "
                f"Repeat the call when it has returned, or after `force_leave` at the members "
                f"that count it as failed, or with `force`",
                report,
            )
        if not report.is_complete:
            raise KeysIncomplete(f"{step}: {report}. {_RETRY_HINT}", report)
        return report

    async def _broadcast_operation(self, operation: bytes, key: bytes = b"") -> KeyReport:
        """Send an operation to all members, and again to those that do not answer."""
        keys_by_member: dict[Name, Held] = {}
        for attempt in range(ATTEMPTS):
            silent = [name for name in self._live_members() if name not in keys_by_member]
            if not silent:
                break
            names_fit = attempt > 0 and sum(map(len, silent)) + 6 * len(silent) <= NAMES_BYTES_MAX
            async with self._send_query(operation + key, silent if names_fit else ()) as poll:
                async for response in poll:
                    keys_by_member[response.source] = _parse_response(response)
                    if all(name in keys_by_member for name in self._live_members()):
                        break
        silent = [name for name in self._live_members() if name not in keys_by_member]
        return KeyReport(MappingProxyType(keys_by_member), tuple(silent))


def _parse_response(response: Response) -> Held:
    """Read an answer; one that cannot be read is a failure like any other."""
    try:
        return parse_answer(response.payload)
    except ProtocolError as error:
        return Held(("?",), str(error))


def parse_answer(payload: bytes) -> Held:
    """Read an answer, or raise :class:`~rumor.ProtocolError`."""
    count = payload[0] if payload else 0
    end = 1 + count * FINGERPRINT_BYTES
    if count == 0 or len(payload) < end:
        raise ProtocolError("expected the fingerprints of one key at least")
    fingerprints = [
        payload[at : at + FINGERPRINT_BYTES].hex() for at in range(1, end, FINGERPRINT_BYTES)
    ]
    return Held(tuple(fingerprints), payload[end:].decode(errors="replace"))


def _require_complete(step: str, report: KeyReport, state: str) -> KeyReport:
    if not report.is_complete:
        raise KeysIncomplete(f"{step}: {report}; {state}. {_RETRY_HINT}", report, has_begun=True)
    return report


def _validated_key(key: bytes) -> bytes:
    Keyring.check(key)
    return key
