"""The definitions of health checks, as they are registered.

`CheckState` has the results. The types are Consul's: the application reports
to a TTL check, an alias check copies the status of another service or node, and the agent runs the
probes of all others.

Durations are in seconds. Thresholds count results in a row.
"""

from __future__ import annotations

import enum
from collections.abc import Iterable, Mapping
from typing import Any, ClassVar, TypeAlias

from attrs import Attribute, field, frozen
from attrs.validators import instance_of

import quorum
from catalog._registry.services.limits import check_threshold, check_url
from catalog.limits import (
    check_interval,
    check_name,
    check_optional_name,
    check_text,
    clip,
    mapping_field,
    seconds,
    strings,
)

ARGUMENTS_MAX = 64
GOSSIP_CHECK = "serfHealth"
"""The ID of the check that has the health of a node as gossip reports it; the same as in Consul."""


class Status(enum.Enum):
    """The status of a check, a service or a node; `worst` compares them."""

    PASSING = "passing"
    WARNING = "warning"
    CRITICAL = "critical"

    __hash__ = object.__hash__  # that of `Enum` is a Python function, and statuses are often keys


SEVERITY = {Status.PASSING: 0, Status.WARNING: 1, Status.CRITICAL: 2}
"""The rank of each status, for sorting."""


def worst(statuses: Iterable[Status]) -> Status:
    """Return the most severe status; `PASSING` if there is none."""
    return max(statuses, key=SEVERITY.__getitem__, default=Status.PASSING)


@frozen
class Definition(quorum.Immutable):
    """The fields of all checks."""

    KIND: ClassVar[str] = ""
    """Consul's name for the type."""

    id: str = field(default="", kw_only=True, validator=check_optional_name)
    """Unique on the node. Empty: derived from the service's ID, see `Service.named_checks`."""
    name: str = field(default="", kw_only=True, converter=clip, validator=check_text)
    """Shown to users. Empty: derived from the service's name."""
    notes: str = field(default="", kw_only=True, converter=clip, validator=check_text)
    """A description for people."""
    status: Status = field(default=Status.CRITICAL, kw_only=True, validator=instance_of(Status))
    """The status until the first result; critical, so that a new service is not used too early."""
    deregister_critical_after: float | None = field(
        default=None, kw_only=True, converter=seconds, validator=check_interval
    )
    """Seconds after which the service of a critical check is removed; `None`: never."""


@frozen
class TtlCheck(Definition):
    """A check to which the application reports; critical after `ttl` seconds without a report."""

    KIND: ClassVar[str] = "ttl"

    ttl: float = field(converter=seconds, validator=check_interval)
    """The longest time between two reports."""


@frozen
class AliasCheck(Definition):
    """A check with the status of another service, or of a node."""

    KIND: ClassVar[str] = "alias"

    service_id: str = field(default="", validator=check_optional_name)
    """Empty: the node."""
    node: str = field(default="", validator=check_optional_name)
    """Empty: the node on which the check is registered."""

    def __attrs_post_init__(self) -> None:
        if not self.service_id and not self.node:
            raise ValueError("AliasCheck needs a service_id, a node or both")


@frozen
class Probe(Definition):
    """The fields of checks that the agent runs."""

    interval: float = field(default=10.0, kw_only=True, converter=seconds, validator=check_interval)
    """Seconds between the start of two probes."""
    timeout: float = field(default=10.0, kw_only=True, converter=seconds, validator=check_interval)
    """Seconds after which a probe without an answer is critical."""
    success_before_passing: int = field(default=1, kw_only=True, validator=check_threshold)
    """Successes in a row until the status becomes passing."""
    failures_before_warning: int | None = field(
        default=None, kw_only=True, validator=check_threshold
    )
    """Failures in a row until the status becomes warning; `None`: it never does."""
    failures_before_critical: int = field(default=1, kw_only=True, validator=check_threshold)
    """Failures in a row until the status becomes critical."""


@frozen
class HttpCheck(Probe):
    """A check by an HTTP request: 2xx passes, 429 warns, anything else is critical."""

    KIND: ClassVar[str] = "http"

    url: str = field(validator=check_url)
    """The URL to request, with `http://` or `https://`."""
    method: str = field(default="GET", kw_only=True, validator=check_name)
    """The request's method."""
    headers: Mapping[str, str] = mapping_field(kw_only=True)
    """The request's headers."""
    body: str = field(default="", kw_only=True, validator=check_text)
    """The request's body."""
    tls_skip_verify: bool = field(default=False, kw_only=True, validator=instance_of(bool))
    """True to accept any certificate."""
    tls_server_name: str = field(default="", kw_only=True, validator=check_optional_name)
    """The name that the certificate must have; empty: the host that is asked."""
    follow_redirects: bool = field(default=True, kw_only=True, validator=instance_of(bool))
    """False makes a redirect critical, for example one to a login page."""


@frozen
class TcpCheck(Probe):
    """A check that passes if a TCP connection can be opened."""

    KIND: ClassVar[str] = "tcp"

    address: str = field(validator=check_name)
    """`host:port`, an IPv6 host in brackets."""


@frozen
class UdpCheck(Probe):
    """A check by a datagram: critical only if the host answers that the port is closed."""

    KIND: ClassVar[str] = "udp"

    address: str = field(validator=check_name)
    """`host:port`, an IPv6 host in brackets."""


@frozen
class GrpcCheck(Probe):
    """A check by gRPC's health protocol (grpc.health.v1)."""

    KIND: ClassVar[str] = "grpc"

    address: str = field(validator=check_name)
    """`host:port`, or `host:port/service`."""
    tls: bool = field(default=False, kw_only=True, validator=instance_of(bool))
    """True to connect with TLS."""
    tls_skip_verify: bool = field(default=False, kw_only=True, validator=instance_of(bool))
    """True to accept any certificate."""
    tls_server_name: str = field(default="", kw_only=True, validator=check_optional_name)
    """The name that the certificate must have; empty: the host that is asked."""


def _check_arguments(self: object, attribute: Attribute[Any], value: tuple[object, ...]) -> None:
    if not 0 < len(value) <= ARGUMENTS_MAX or not all(isinstance(one, str) for one in value):
        raise ValueError(f"ScriptCheck.args must be 1 to {ARGUMENTS_MAX} strings, not {value!r}")
    for one in value:
        check_text(self, attribute, one)


@frozen
class ScriptCheck(Probe):
    """A check by a program: exit code 0 passes, 1 warns, any other is critical.

    Agents run scripts only with the setting `enable_script_checks`.
    """

    KIND: ClassVar[str] = "script"

    args: tuple[str, ...] = field(converter=strings, validator=_check_arguments)
    """The program and its arguments; no shell interprets them."""
    timeout: float = field(default=30.0, kw_only=True, converter=seconds, validator=check_interval)


Check: TypeAlias = TtlCheck | HttpCheck | TcpCheck | UdpCheck | GrpcCheck | ScriptCheck | AliasCheck
"""A health check of any type."""
