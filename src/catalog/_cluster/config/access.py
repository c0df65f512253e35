"""Access control settings: the `[acl]` table of the configuration file."""

from __future__ import annotations

from collections.abc import Sequence
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any

from attrs import Attribute, field, frozen
from attrs.validators import instance_of

from catalog.errors import ConfigError
from quorumkit._durable_files import absolute_path

POLICIES = ("allow", "deny")
AUDIT_BYTES_MIN = 4096
SECRET_LENGTH_MAX = 1024


def _check_policy(_self: object, attribute: Attribute[Any], value: object) -> None:
    if value not in POLICIES:
        raise ConfigError(f"acl {attribute.name} must be 'allow' or 'deny', not {value!r}")


def _check_secret(_self: object, attribute: Attribute[Any], value: object) -> None:
    is_valid = isinstance(value, str) and len(value) <= SECRET_LENGTH_MAX and value.isprintable()
    if not is_valid:
        raise ConfigError(
            f"acl {attribute.name} must be a string of at most {SECRET_LENGTH_MAX} characters"
        )


def _secret_field() -> Any:
    return field(default="", repr=False, validator=_check_secret)


def _to_patterns(value: Sequence[str]) -> tuple[str, ...]:
    """Convert `gossip_services` to a tuple. A single string is refused, not split into letters."""
    if isinstance(value, str) or not all(isinstance(item, str) for item in value):
        raise ConfigError(f"acl gossip_services must be a list of names, not {value!r}")
    return tuple(value)


def optional_path(value: Path | str | None) -> Path | None:
    """Convert an optional setting to an absolute path; raise `ConfigError` if it is empty."""
    if value == "":  # as from an unset variable; `Path` would take the working directory
        raise ConfigError("the path of a file or directory is empty: give one, or omit the setting")
    return None if value is None else absolute_path(value)


@frozen(kw_only=True)
class AccessConfig:
    """Access control settings; see docs/registries/access-control.md.

    `enabled`, `default_policy`, `report_only` and `primary_datacenter` are initial values: a
    cluster takes them from the first server that enables access control. From then on all agents
    follow the cluster, and only `Tokens.set_enforcement` (`catalog acl mode`) changes them.
    """

    enabled: bool = field(default=False, validator=instance_of(bool))
    """Check the token on every request. Like `default_policy`, `report_only` and
    `primary_datacenter`, this only initializes a new cluster; use `catalog acl mode` to change it
    later."""
    default_policy: str = field(default="allow", validator=_check_policy)
    """The decision when no rule matches: `allow` or `deny`. It never grants access to tokens and
    policies, nor to snapshots, which contain them."""
    report_only: bool = field(default=False, validator=instance_of(bool))
    """Log requests that would be denied, but allow them. Tokens, policies and snapshots remain
    protected."""
    initial_management: str = _secret_field()
    """Servers only: the secret of a management token, which the leader creates."""
    agent: str = _secret_field()
    """The token that the agent uses to update its node and deregister services. Servers fall back
    to `initial_management` if neither this nor `default` is set."""
    default: str = _secret_field()
    """The token for HTTP and DNS requests that do not present one."""
    dns: str = _secret_field()
    """The token for DNS queries. Falls back to `default`."""
    agent_recovery: str = _secret_field()
    """A token that can manage this agent even when no server responds."""
    primary_datacenter: str = field(default="", validator=instance_of(str))
    """The data centre that owns the tokens and policies. If empty, this data centre keeps its
    own."""
    gossip_services: tuple[str, ...] = field(default=(), converter=_to_patterns)
    """Names of the services that may use gossip replication, such as `web` or `cache-*`. If empty,
    the servers' list applies. No server checks their instances: every agent with the gossip key can
    add one."""
    audit_log: Path | None = field(default=None, converter=optional_path)
    """A file in which to log each decision as a line of JSON. By default there is no audit log."""
    audit_log_bytes_max: int = field(default=64 * 1024 * 1024, validator=instance_of(int))
    """The size at which the audit log is rotated."""
    audit_log_files_max: int = field(default=10, validator=instance_of(int))
    """The number of rotated audit logs to keep."""

    @property
    def denies(self) -> bool:
        """True if requests are denied unless a rule allows them."""
        return self.enabled and self.default_policy == "deny" and not self.report_only

    def __attrs_post_init__(self) -> None:
        if self.audit_log_bytes_max < AUDIT_BYTES_MIN or self.audit_log_files_max < 1:
            raise ConfigError(
                f"acl audit_log_bytes_max must be at least {AUDIT_BYTES_MIN}, and "
                f"audit_log_files_max at least 1"
            )
        if self.report_only and not self.enabled:
            raise ConfigError("acl report_only needs enabled = true")

    def allows_gossip(self, service: str) -> bool:
        """Return true if a service of this name may use gossip replication."""
        if not self.enabled:
            return True
        return any(fnmatchcase(service, glob) for glob in self.gossip_services)
