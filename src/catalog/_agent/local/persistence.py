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
until the next probe. SavedResults older than `RESULT_SECONDS` are ignored, except those with a TTL.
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
MAGIC: Final = b"catalog registrations 2\n"
DIGEST_BYTES: Final = 16
SAVE_SECONDS: Final = 5.0
"""Time between two writes of check results; after a crash they may be this much older."""
CONFIRM_SECONDS: Final = 30.0
"""Time after which an agent notes on its disk that its unchanged results still hold."""
RESULT_SECONDS: Final = 60.0 + CONFIRM_SECONDS
"""How long probe results stay valid after their last confirmation; covers a minute's downtime."""


@frozen
class ClaimSource:
    """The call that has made a claim."""

    token: str = field(default="", repr=False)
    """The secret of its token. The catalog is written with it."""
    save: bool = True
    """True if the agent restores the claim after a restart; this needs a `data_dir`."""
    accepted: bool = False
    """True once the catalog has had the claim's definition. Until then only a cached token may have
    permitted it, so it is written with no other token."""


@frozen
class SavedInstance:
    """A service's record, with the sources of its claims by owner."""

    record: InstanceRecord
    sources: Mapping[str, ClaimSource] = field(factory=dict, hash=False)

    @classmethod
    def of(cls, record: InstanceRecord, sources: Mapping[str, ClaimSource]) -> SavedInstance:
        """Return the part of a record that survives a restart."""
        kept = {owner: source for owner, source in sources.items() if source.save}
        claims = tuple(claim for claim in record.claims if claim.owner in kept)
        return cls(evolve(record, claims=claims), kept)

    def is_defined_by(self, claim: Claim, source: ClaimSource) -> bool:
        """Return whether the newest claim has this definition, this owner and this token."""
        return (
            self.record.service == claim.service
            and self.record.claims[-1].owner == claim.owner
            and self.sources[claim.owner].token == source.token
        )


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
        """Return each service's record. Where `instances` disagree with this file, it counts."""
        services = {service.id: service for service in self.services}
        drained = set(self.drained)
        accepted = set(self.accepted)
        completed = {}
        for key in dict.fromkeys([*services, *self.maintenance, *self.drained, *instances]):
            instance = instances.get(key) or SavedInstance(InstanceRecord())
            name = instance.record.overrides.service_name
            overrides = Overrides(name, self.maintenance.get(key), key in drained)
            if (service := services.get(key)) is None:
                instance = SavedInstance(InstanceRecord(revoked=instance.record.revoked))
            else:
                overrides = evolve(overrides, service_name=service.name)
                claim = unranked_claim(service, self.owners.get(key, PLAIN))
                source = ClaimSource(self.tokens.get(key, ""), accepted=key in accepted)
                if not instance.is_defined_by(claim, source):
                    instance = SavedInstance(InstanceRecord((claim,)), {claim.owner: source})
            reason = self.vacated.get(key, "")
            record = evolve(instance.record, overrides=overrides, down_reason=reason)
            completed[key] = evolve(instance, record=record)
        completed.pop("", None)  # the node
        return completed


@frozen
class SavedClaims:
    """The content of the file `claims`."""

    instances: Mapping[str, SavedInstance] = field(factory=dict, hash=False)


def unranked_claim(service: Service, owner: str) -> Claim:
    """Return the claim of an owner that has named no rank. Its ID begins with its start time."""
    digits = owner.partition("-")[0]
    rank = int(digits[:20].ljust(20, "0")) if digits.isdecimal() else 0
    return Claim(service, owner, rank, process_of(owner))


@frozen
class CheckResult:
    """The last result of a check."""

    kind: str
    status: Status
    output: str
    remaining: float
    """Seconds until the TTL ends; `inf` if none is running."""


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
        self.saved = saved
        """The content of the registrations file."""
        self.path = directory / REGISTRATIONS
        self._results = directory / RESULTS
        self._claims = directory / CLAIMS
        self._saved_claims: SavedClaims | None = None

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

    def save_instances(self, instances: Mapping[str, SavedInstance]) -> None:
        """Replace the records that complete the registrations; raise `OSError` if that fails."""
        if (claims := SavedClaims(instances)) != self._saved_claims:
            _replace_without_sync(self._claims, claims)
            self._saved_claims = claims

    def load_instances(self) -> Mapping[str, SavedInstance]:
        """Return the saved records; none if the file is missing or corrupt."""
        try:
            return _verify_and_decode(self._claims.read_bytes(), SavedClaims).instances
        except (OSError, ProtocolError):
            return {}

    def save_results(self, results: Mapping[str, CheckResult]) -> None:
        """Replace the results of checks, without a sync. A failure is only logged."""
        try:
            _replace_without_sync(self._results, SavedResults(time(), tuple(results.items())))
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
            results = _verify_and_decode(self._results.read_bytes(), SavedResults)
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


def _replace_without_sync(path: Path, content: object) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    temporary = path.with_suffix(".new")
    temporary.touch(0o600)
    temporary.write_bytes(_add_checksum(_encode(content)))
    temporary.replace(path)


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
