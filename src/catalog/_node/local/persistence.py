"""The files in which an agent keeps its registrations and the results of its checks.

    data_dir/registrations    replaced, and synced to the disk, before the catalog is changed
    data_dir/checks           replaced every few seconds if a status changed or a TTL was renewed

Registrations and deregistrations therefore both survive a crash. The files hold only what other
processes registered. The agent's own process registers its services afresh, including those in its
configuration file.

A restart does not change the status of checks: the last result stands until its TTL expires, or
until the next probe. Results older than `RESULT_SECONDS` are ignored, except those with a TTL.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import cache
from hashlib import blake2b
from logging import DEBUG, WARNING
from math import inf
from pathlib import Path
from time import time
from typing import Final, TypeVar

import cbor2
from attrs import field, frozen

import quorum
from catalog._cluster.config.agent import AgentConfig
from catalog._cluster.config.saved_files import read_saved
from catalog._cluster.log import log_event
from catalog._registry.services.checks import Check, Status
from catalog._registry.services.values import Service
from catalog.errors import ProtocolError, StartError
from quorumkit._durable_files import write_durably
from quorumkit._net.versions import check_header

T = TypeVar("T")

REGISTRATIONS: Final = "registrations"
RESULTS: Final = "checks"
MAGIC: Final = b"catalog registrations 2\n"
DIGEST_BYTES: Final = 16
SAVE_SECONDS: Final = 5.0
"""Time between two writes of check results; after a crash they may be this much older."""
CONFIRM_SECONDS: Final = 30.0
"""Time after which an agent notes on its disk that its unchanged results still hold."""
RESULT_SECONDS: Final = 60.0 + CONFIRM_SECONDS
"""How long probe results stay valid after their last confirmation; covers a minute's downtime."""


@frozen
class SavedCheck:
    """A check that was registered separately."""

    check: Check
    service_id: str
    """Empty for the node."""


@frozen
class SavedRegistrations:
    """The registrations that survive a restart."""

    node: str
    services: tuple[Service, ...] = ()
    checks: tuple[SavedCheck, ...] = ()
    maintenance: Mapping[str, str] = field(factory=dict, hash=False)
    """Reasons by service ID; the node has the empty ID."""
    owners: Mapping[str, str] = field(factory=dict, hash=False)
    """See `Claim.owner`; by service ID."""
    others: tuple[str, ...] = ()
    """IDs of the services that the agent's own process registers again by itself."""
    tokens: Mapping[str, str] = field(factory=dict, repr=False, hash=False)
    """See `Registration.token`; by service ID."""
    accepted: tuple[str, ...] = ()
    """The IDs of the services with a token that are `Registration.accepted`."""
    drained: tuple[str, ...] = ()
    """The IDs of the services that an operator has drained."""
    vacated: Mapping[str, str] = field(factory=dict, hash=False)
    """See `Registration.vacated`; the reasons by service ID."""


@frozen
class CheckResult:
    """The last result of a check."""

    kind: str
    status: Status
    output: str
    remaining: float
    """Seconds until the TTL ends; `inf` if none is running."""


@frozen
class Results:
    """The results of all checks at one time."""

    saved: float
    """Seconds since the epoch."""
    checks: tuple[tuple[str, CheckResult], ...]
    """The results by check ID."""


class RegistrationFiles:
    """The files of one agent."""

    def __init__(self, directory: Path, saved: SavedRegistrations) -> None:
        self.saved = saved
        """The content of the registrations file."""
        self.path = directory / REGISTRATIONS
        self._results = directory / RESULTS

    def save(self, saved: SavedRegistrations) -> None:
        """Replace the registrations; return when they are on the disk.

        Raises:
            OSError: the file is unchanged.

        """
        if saved == self.saved:
            return
        body = _add_checksum(_encode(saved))
        self.path.parent.mkdir(parents=True, exist_ok=True)
        write_durably(self.path, body, mode=0o600)
        self.saved = saved

    def save_results(self, results: Mapping[str, CheckResult]) -> None:
        """Replace the results of checks, without a sync. A failure is only logged."""
        path = self._results
        try:
            path.parent.mkdir(parents=True, exist_ok=True)
            temporary = path.with_suffix(".new")
            temporary.touch(0o600)
            temporary.write_bytes(_add_checksum(_encode(Results(time(), tuple(results.items())))))
            temporary.replace(path)
        except OSError as error:
            text = "the results of checks cannot be saved: %(error)s"
            log_event(WARNING, "checks_not_saved", text, error=str(error))

    def confirm_results(self) -> None:
        """Note that the saved results still hold. If that fails, they only expire sooner."""
        with suppress(OSError):
            os.utime(self._results)

    def load_results(self) -> dict[str, CheckResult]:
        """Return the results that still count; none if the file is missing or corrupt."""
        try:
            results = _verify_and_decode(self._results.read_bytes(), Results)
            stopped = time() - self._results.stat().st_mtime
        except (OSError, ProtocolError) as error:
            text = "there are no results of checks from before: %(error)s"
            log_event(DEBUG, "checks_not_loaded", text, error=str(error))
            return {}
        age = time() - results.saved - SAVE_SECONDS
        return {
            check_id: result
            for check_id, result in results.checks
            if (stopped < RESULT_SECONDS if result.remaining == inf else age < result.remaining)
        }


def open_registration_files(config: AgentConfig) -> RegistrationFiles | None:
    """Return an agent's files; `None` if it has no data directory.

    Raises:
        StartError: the registrations are corrupt, cannot be read, or belong to another agent.

    """
    if config.data_dir is None:
        return None
    path = config.data_dir / REGISTRATIONS
    remedy = (
        "another version may have written it: restore the file, or move it aside and register this "
        "node's services again"
    )

    def parse(data: bytes) -> SavedRegistrations:
        check_header(data, MAGIC, file=path, error=StartError)
        return _verify_and_decode(data, SavedRegistrations)

    saved = read_saved(path, parse, remedy) or SavedRegistrations(config.name)
    if saved.node != config.name:
        raise StartError(
            f"{path} belongs to agent {saved.node!r}, not to {config.name!r}: give each "
            f"agent its own data_dir"
        )
    return RegistrationFiles(config.data_dir, saved)


def _add_checksum(body: bytes) -> bytes:
    return MAGIC + blake2b(body, digest_size=DIGEST_BYTES).digest() + body


def _verify_and_decode(data: bytes, kind: type[T]) -> T:
    body = data[len(MAGIC) + DIGEST_BYTES :]
    if data != _add_checksum(body):
        raise ProtocolError("the checksum is wrong")
    try:
        value: T = _serializer_for(kind).typed(cbor2.loads(body))
    except Exception as error:
        raise ProtocolError(f"its content cannot be read: {error!r:.200}") from error
    return value


def _encode(value: object) -> bytes:
    return cbor2.dumps(_serializer_for(type(value)).plain(value))


_serializer_for: Callable[[type], quorum.Form] = cache(quorum.Form)
