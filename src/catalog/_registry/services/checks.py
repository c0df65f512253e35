"""The definitions of health checks, as they are registered.

`CheckState` holds the results. The types are Consul's: the application reports to a TTL check, an
alias check copies the status of another service or node, and the agent runs the probes of all
others.

Durations are in seconds. Thresholds count consecutive results.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Iterable, Mapping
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
"""The ID of the check that reflects a node's gossip health, as in Consul."""


class Status(enum.Enum):
    """The status of a check, a service or a node; `worst` compares them."""

    PASSING = "passing"
    WARNING = "warning"
    CRITICAL = "critical"

    # `Enum.__hash__` is a slow Python function, and statuses are often keys.
    __hash__: ClassVar[Callable[[object], int]] = object.__hash__


SEVERITY = {Status.PASSING: 0, Status.WARNING: 1, Status.CRITICAL: 2}
"""The rank of each status, for sorting."""


def worst(statuses: Iterable[Status]) -> Status:
    """Return the most severe status; `PASSING` if there is none."""
    return max(statuses, key=SEVERITY.__getitem__, default=Status.PASSING)


@frozen
class Definition(quorum.Immutable):
    """The fields common to all checks."""

    KIND: ClassVar[str] = ""
    """Consul's name for the type."""

    id: str = field(default="", kw_only=True, validator=check_optional_name)
    """The check's ID, unique on the node. By default it is derived from the service's ID; see
    `Service.named_checks`."""
    name: str = field(default="", kw_only=True, converter=clip, validator=check_text)
    """A display name. By default it is derived from the service's name."""
    notes: str = field(default="", kw_only=True, converter=clip, validator=check_text)
    """A human-readable description."""
    status: Status = field(default=Status.CRITICAL, kw_only=True, validator=instance_of(Status))
    """The initial status. It defaults to critical, so that a new service is not used too early."""
    deregister_critical_after: float | None = field(
        default=None, kw_only=True, converter=seconds, validator=check_interval
    )
    """Deregister the service once the check has been critical for this many seconds. Disabled by
    default."""


@frozen
class TtlCheck(Definition):
    """A check that becomes critical if the application does not report for `ttl` seconds."""

    KIND: ClassVar[str] = "ttl"

    ttl: float = field(converter=seconds, validator=check_interval)
    """The maximum time between reports, in seconds."""


@frozen
class AliasCheck(Definition):
    """A check that mirrors the status of another service or node."""

    KIND: ClassVar[str] = "alias"

    service_id: str = field(default="", validator=check_optional_name)
    """The service to mirror. If empty, the check mirrors the node."""
    node: str = field(default="", validator=check_optional_name)
    """The target node. Defaults to the node on which the check is registered."""

    def __attrs_post_init__(self) -> None:
        if not self.service_id and not self.node:
            raise ValueError("AliasCheck needs a service_id, a node or both")


@frozen
class Probe(Definition):
    """The fields of checks that the agent runs."""

    interval: float = field(default=10.0, kw_only=True, converter=seconds, validator=check_interval)
    """Seconds from the start of one probe to the start of the next."""
    timeout: float = field(default=10.0, kw_only=True, converter=seconds, validator=check_interval)
    """Seconds to wait for a response before the probe counts as critical."""
    success_before_passing: int = field(default=1, kw_only=True, validator=check_threshold)
    """Consecutive successes required before the status becomes passing."""
    failures_before_warning: int | None = field(
        default=None, kw_only=True, validator=check_threshold
    )
    """Consecutive failures required before the status becomes warning. If unset, this stage is
    skipped."""
    failures_before_critical: int = field(default=1, kw_only=True, validator=check_threshold)
    """Consecutive failures required before the status becomes critical."""


@frozen
class HttpCheck(Probe):
    """An HTTP check: 2xx is passing, 429 is a warning, and anything else is critical."""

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
    """The name to verify in the certificate. Defaults to the target host."""
    follow_redirects: bool = field(default=True, kw_only=True, validator=instance_of(bool))
    """Follow redirects. If false, a redirect (to a login page, for example) is critical."""


@frozen
class TcpCheck(Probe):
    """A check that passes if a TCP connection can be opened."""

    KIND: ClassVar[str] = "tcp"

    address: str = field(validator=check_name)
    """The target `host:port`. An IPv6 host must be in brackets."""


@frozen
class UdpCheck(Probe):
    """A UDP check, which is critical only if the host reports that the port is closed."""

    KIND: ClassVar[str] = "udp"

    address: str = field(validator=check_name)
    """The target `host:port`. An IPv6 host must be in brackets."""


@frozen
class GrpcCheck(Probe):
    """A check that uses the gRPC health checking protocol (grpc.health.v1)."""

    KIND: ClassVar[str] = "grpc"

    address: str = field(validator=check_name)
    """`host:port`, or `host:port/service`."""
    tls: bool = field(default=False, kw_only=True, validator=instance_of(bool))
    """True to connect with TLS."""
    tls_skip_verify: bool = field(default=False, kw_only=True, validator=instance_of(bool))
    """True to accept any certificate."""
    tls_server_name: str = field(default="", kw_only=True, validator=check_optional_name)
    """The name to verify in the certificate. Defaults to the target host."""


def _check_arguments(self: object, attribute: Attribute[Any], value: tuple[object, ...]) -> None:
    has_valid_length = 0 < len(value) <= ARGUMENTS_MAX
    if not has_valid_length or not all(isinstance(item, str) for item in value):
        raise ValueError(f"ScriptCheck.args must be 1 to {ARGUMENTS_MAX} strings, not {value!r}")
    for item in value:
        check_text(self, attribute, item)


@frozen
class ScriptCheck(Probe):
    """A check that runs a program: exit status 0 is passing, 1 a warning, and any other critical.

    Agents run scripts only if `enable_script_checks` is set, and never accept them through an API.
    """

    KIND: ClassVar[str] = "script"

    args: tuple[str, ...] = field(converter=strings, validator=_check_arguments)
    """The program and its arguments. No shell is involved."""
    timeout: float = field(default=30.0, kw_only=True, converter=seconds, validator=check_interval)


Check: TypeAlias = TtlCheck | HttpCheck | TcpCheck | UdpCheck | GrpcCheck | ScriptCheck | AliasCheck
"""A health check of any type."""
