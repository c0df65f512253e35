"""The files in which an agent keeps its registrations and the results of its checks.

    data_dir/registrations    replaced, and synced to the disk, before the catalog is changed
    data_dir/claims           replaced before `registrations`, but not synced
    data_dir/checks           replaced every few seconds if a status changed or a TTL was renewed

Registrations and deregistrations therefore both survive a crash. The files hold only what other
processes registered. The agent's own process registers its services afresh, including those in its
configuration file.

`claims` adds what concerns running processes, such as the definitions of older workers. A power
failure ends those processes too, so the agent can do without the file.

A restart does not change the status of checks: the last result stands until its TTL expires, or
until the next probe. Results older than `RESULT_SECONDS` are ignored, except those with a TTL.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import cache
from hashlib import blake2b
from hmac import compare_digest
from logging import DEBUG, WARNING
from math import inf
from pathlib import Path
from time import time
from typing import Final, TypeVar

import cbor2
from attrs import evolve, field, frozen

import quorum
from catalog._cluster.config.agent import AgentConfig
from catalog._cluster.config.saved_files import read_saved
from catalog._cluster.log import log_event
from catalog._registry.instance_rules import PLAIN, Claim, InstanceRecord, Overrides, process_of
from catalog._registry.services.checks import Check, Status
from catalog._registry.services.values import Service
from catalog.errors import ProtocolError, StartError
from quorumkit._durable_files import write_durably
from quorumkit._net.versions import check_header

T = TypeVar("T")

REGISTRATIONS: Final = "registrations"
CLAIMS: Final = "claims"
RESULTS: Final = "checks"
NODE_KEY: Final = ""
"""Stands for the node where the files otherwise have a service ID."""
MAGIC: Final = b"catalog registrations 2\n"
DIGEST_BYTES: Final = 16
RANK_DIGITS: Final = 20
"""The start time in an owner ID is padded or truncated to this length, to make it comparable."""
SAVE_SECONDS: Final = 5.0
"""Time between two writes of check results; after a crash they may be this much older."""
CONFIRM_SECONDS: Final = 30.0
"""Time after which an agent notes on its disk that its unchanged results still hold."""
RESULT_SECONDS: Final = 60.0 + CONFIRM_SECONDS
"""How long probe results stay valid after their last confirmation; covers a minute's downtime."""


@frozen
class ClaimSource:
    """How a claim was made: with which token, and whether to save it."""

    token: str = field(default="", repr=False)
    """The secret of its token. The catalog is written with it."""
    save: bool = True
    """True if the agent restores the claim after a restart; this needs a `data_dir`."""
    accepted: bool = False
    """True once the catalog has had the claim's definition. Until then only a cached token may have
    permitted it, so it is written with no other token."""

    def has_token(self, token: str) -> bool:
        """Return whether the claim was made with this token, comparing in constant time."""
        return compare_digest(self.token.encode(), token.encode())


@frozen
class SavedInstance:
    """A service's record, with the sources of its claims by owner."""

    record: InstanceRecord
    sources: Mapping[str, ClaimSource] = field(factory=dict, hash=False)

    @classmethod
    def of(cls, record: InstanceRecord, sources: Mapping[str, ClaimSource]) -> SavedInstance:
        """Return the part of a record that survives a restart."""
        saved_sources = {owner: source for owner, source in sources.items() if source.save}
        claims = tuple(claim for claim in record.claims if claim.owner in saved_sources)
        return cls(evolve(record, claims=claims), saved_sources)

    def defined_by(self, claim: Claim, source: ClaimSource) -> SavedInstance:
        """Return this instance if its newest claim has the given definition, owner and token.

        Otherwise this instance is out of date, so return a new one that contains only `claim`.
        """
        is_current = (
            self.record.service == claim.service
            and self.record.claims[-1].owner == claim.owner
            and self.sources[claim.owner].token == source.token
        )
        if is_current:
            return self
        record = InstanceRecord(claims=(claim,))
        return SavedInstance(record, sources={claim.owner: source})

    def without_claims(self) -> SavedInstance:
        """Return an instance with only this one's overrides and revoked owners."""
        record = InstanceRecord(overrides=self.record.overrides, revoked=self.record.revoked)
        return SavedInstance(record)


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
    """The owner of the claim that defines each service, by service ID."""
    others: tuple[str, ...] = ()
    """IDs of the services that the agent's own process registers again by itself."""
    tokens: Mapping[str, str] = field(factory=dict, repr=False, hash=False)
    """See `ClaimSource.token`; by service ID."""
    accepted: tuple[str, ...] = ()
    """The IDs of the services with a token that are `ClaimSource.accepted`."""
    drained: tuple[str, ...] = ()
    """The IDs of the services that an operator has drained."""
    vacated: Mapping[str, str] = field(factory=dict, hash=False)
    """See `InstanceRecord.down_reason`; by service ID."""

    def completed_by(self, instances: Mapping[str, SavedInstance]) -> dict[str, SavedInstance]:
        """Return each service's record, with the details that the file `claims` adds.

        That file is not synced, so `instances` may be out of date. Where they disagree with these
        registrations, the registrations win.
        """
        definitions = self._defining_claims()
        drained = set(self.drained)
        keys = dict.fromkeys([*definitions, *self.maintenance, *self.drained, *instances])
        service_ids = [key for key in keys if key != NODE_KEY]
        completed = {}
        for service_id in service_ids:
            instance = instances.get(service_id) or SavedInstance(InstanceRecord())
            if service_id in definitions:
                claim, source = definitions[service_id]
                instance = instance.defined_by(claim, source)
            else:
                instance = instance.without_claims()
            is_draining = service_id in drained
            record = self._with_saved_state(service_id, instance.record, is_draining=is_draining)
            completed[service_id] = evolve(instance, record=record)
        return completed

    def _with_saved_state(
        self, service_id: str, record: InstanceRecord, *, is_draining: bool
    ) -> InstanceRecord:
        """Return a service's record with the overrides and the down reason that were saved."""
        overrides = Overrides(
            service_name=record.service_name,
            maintenance=self.maintenance.get(service_id),
            is_draining=is_draining,
        )
        down_reason = self.vacated.get(service_id, "")
        return evolve(record, overrides=overrides, down_reason=down_reason)

    def _defining_claims(self) -> dict[str, tuple[Claim, ClaimSource]]:
        """Return the claim that defines each service, with its source, by service ID."""
        accepted = set(self.accepted)
        definitions = {}
        for service in self.services:
            owner = self.owners.get(service.id, PLAIN)
            token = self.tokens.get(service.id, "")
            source = ClaimSource(token, accepted=service.id in accepted)
            definitions[service.id] = unranked_claim(service, owner), source
        return definitions


@frozen
class SavedClaims:
    """The content of the file `claims`."""

    instances: Mapping[str, SavedInstance] = field(factory=dict, hash=False)


def unranked_claim(service: Service, owner: str) -> Claim:
    """Return a claim for an owner that has given no rank.

    A block's owner ID begins with its start time, which then serves as the rank. Any other owner
    gets the lowest rank.
    """
    start_time, _, _ = owner.partition("-")
    rank = 0
    if start_time.isdecimal():
        digits = start_time[:RANK_DIGITS].ljust(RANK_DIGITS, "0")
        rank = int(digits)
    return Claim(service, owner, rank, process_of(owner))


@frozen
class CheckResult:
    """The last result of a check."""

    kind: str
    status: Status
    output: str
    remaining: float
    """Seconds until the TTL ends; `inf` if none is running."""

    def is_valid(self, *, since_saved: float, since_confirmed: float) -> bool:
        """Return whether the result may still be used after a restart.

        The arguments are the seconds since the file was written, and since the agent last confirmed
        that its results were unchanged.
        """
        has_ttl = self.remaining < inf
        if has_ttl:  # it may have been renewed up to `SAVE_SECONDS` after it was saved
            return since_saved - SAVE_SECONDS < self.remaining
        return since_confirmed < RESULT_SECONDS


@frozen
class SavedResults:
    """The results of all checks at one time."""

    saved: float
    """Seconds since the epoch."""
    checks: tuple[tuple[str, CheckResult], ...]
    """The results by check ID."""


class RegistrationFiles:
    """The files of one agent."""

    def __init__(self, directory: Path, saved: SavedRegistrations) -> None:
        self.path = directory / REGISTRATIONS
        self._results_path = directory / RESULTS
        self._claims_path = directory / CLAIMS
        self.saved = saved
        """The content of the registrations file."""
        self._saved_claims: SavedClaims | None = None

    def save(self, saved: SavedRegistrations) -> None:
        """Replace the registrations; return when they are on the disk.

        Raises:
            OSError: the file could not be written.

        """
        if saved == self.saved:
            return
        body = _add_checksum(_encode(saved))
        self.path.parent.mkdir(parents=True, exist_ok=True)
        write_durably(self.path, body, mode=0o600)
        self.saved = saved

    def save_instances(self, instances: Mapping[str, SavedInstance]) -> None:
        """Replace the file `claims` if its content has changed. Raise `OSError` if that fails."""
        claims = SavedClaims(instances)
        if claims != self._saved_claims:
            _replace_without_sync(self._claims_path, claims)
            self._saved_claims = claims

    def load_instances(self) -> Mapping[str, SavedInstance]:
        """Return the records in the file `claims`; none if it is missing or corrupt."""
        try:
            data = self._claims_path.read_bytes()
            return _verify_and_decode(data, SavedClaims).instances
        except (OSError, ProtocolError):
            return {}

    def save_results(self, results: Mapping[str, CheckResult]) -> None:
        """Replace the results of checks, without a sync. A failure is only logged."""
        content = SavedResults(saved=time(), checks=tuple(results.items()))
        try:
            _replace_without_sync(self._results_path, content)
        except OSError as error:
            text = "cannot save the check results: %(error)s"
            log_event(WARNING, "checks_not_saved", text, error=str(error))

    def confirm_results(self) -> None:
        """Update the file's modification time, to record that the saved results are still current.

        A failure is harmless: the results only expire sooner.
        """
        with suppress(OSError):
            os.utime(self._results_path)

    def load_results(self) -> dict[str, CheckResult]:
        """Return the results that are still valid; none if the file is missing or corrupt."""
        try:
            data = self._results_path.read_bytes()
            results = _verify_and_decode(data, SavedResults)
            since_confirmed = time() - self._results_path.stat().st_mtime
        except (OSError, ProtocolError) as error:
            text = "no saved check results were loaded: %(error)s"
            log_event(DEBUG, "checks_not_loaded", text, error=str(error))
            return {}
        since_saved = time() - results.saved
        return {
            check_id: result
            for check_id, result in results.checks
            if result.is_valid(since_saved=since_saved, since_confirmed=since_confirmed)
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

    saved = read_saved(path, parse, remedy)
    if saved is None:
        saved = SavedRegistrations(config.name)
    if saved.node != config.name:
        raise StartError(
            f"{path} belongs to agent {saved.node!r}, not to {config.name!r}: give each "
            f"agent its own data_dir"
        )
    return RegistrationFiles(config.data_dir, saved)


def _replace_without_sync(path: Path, content: object) -> None:
    """Replace a file atomically. The new content may not survive a power failure."""
    path.parent.mkdir(parents=True, exist_ok=True)
    temporary = path.with_suffix(".new")
    temporary.touch(mode=0o600)
    data = _add_checksum(_encode(content))
    temporary.write_bytes(data)
    temporary.replace(path)


def _add_checksum(body: bytes) -> bytes:
    """Return the content of a file: the header, the checksum of `body`, and `body`."""
    checksum = blake2b(body, digest_size=DIGEST_BYTES).digest()
    return MAGIC + checksum + body


def _verify_and_decode(data: bytes, kind: type[T]) -> T:
    """Return the value in a file's content. Raise `ProtocolError` if it is corrupt."""
    body = data[len(MAGIC) + DIGEST_BYTES :]
    if data != _add_checksum(body):
        raise ProtocolError("the checksum is wrong")
    try:
        value: T = _serializer_for(kind).typed(cbor2.loads(body))
    except Exception as error:
        raise ProtocolError(f"its content cannot be read: {error!r:.200}") from error
    return value


def _encode(value: object) -> bytes:
    serializer = _serializer_for(type(value))
    return cbor2.dumps(serializer.plain(value))


_serializer_for: Callable[[type], quorum.Form] = cache(quorum.Form)
