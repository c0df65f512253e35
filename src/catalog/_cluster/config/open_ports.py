"""Warnings and errors about ports that other machines can use without authentication."""

from __future__ import annotations

import os
from collections.abc import Iterator
from logging import WARNING

from catalog._cluster.config.addresses import parse_address
from catalog._cluster.config.agent import AgentConfig
from catalog._cluster.log import log_event
from catalog.errors import ConfigError
from quorumkit._net.addresses import is_loopback


def check_protection(config: AgentConfig) -> None:
    """Raise `ConfigError` if peers on other machines could connect without authentication.

    Nothing is refused if the operator accepts that risk with `insecure`, or if the cluster has a
    secret, which authenticates all peers. In both cases, the remaining risks are logged.
    """
    if _allows_insecure(config) or _has_secret(config):
        for warning in agent_warnings(config):
            log_event(WARNING, "unsafe_settings", "%(reason)s", reason=warning)
        return
    refusal = next(_refusals(config), None)
    if refusal is not None:
        raise ConfigError(refusal)


def _allows_insecure(config: AgentConfig) -> bool:
    """Return whether `insecure` is set, in the settings or by `QUORUM_INSECURE`."""
    variable = os.environ.get("QUORUM_INSECURE", "").lower()
    return config.insecure or variable in ("1", "true", "yes", "on")


def _has_secret(config: AgentConfig) -> bool:
    return bool(config.read_secret())


def _refusals(config: AgentConfig) -> Iterator[str]:
    """Yield the reasons why an agent without a secret must not start."""
    override = (
        "If you trust the whole network, use `--insecure`, `insecure=True` or QUORUM_INSECURE=1"
    )
    if config.tls is not None:
        # Only a gossip key can be missing, and its warning ends with "set encrypt" or the like.
        for warning in agent_warnings(config):
            yield f"this agent has not started, because {warning} on all agents. {override}"
        return
    risk = (
        "any program that reaches it could read and change the data, so this agent has not "
        "started. Give the cluster's secret to all agents and clients: `--secret-file site.key`, "
        "`secret_file='site.key'` or QUORUM_SECRET_FILE=site.key. For a new cluster, make one with "
        f"`quorum secret > site.key`. {override}"
    )
    yield from if_reachable("bind", config.bind, risk)
    yield from if_reachable("bind_wan", config.bind_wan, risk)


def agent_warnings(config: AgentConfig) -> Iterator[str]:
    """Yield the warnings about the ports for Raft, gossip and requests."""
    if _has_secret(config):
        if config.acl.enabled:
            yield (
                "access control does not restrict programs that have the cluster secret: they can "
                "pose as a server and read every token. Unless you trust them all, replace the "
                "secret with certificates (tls) and a gossip key (encrypt)"
            )
        return
    lan = ("bind", config.bind, "encrypt", config.encrypt)
    wan = ("bind_wan", config.bind_wan, "encrypt_wan", config.encrypt_wan)
    for bind_setting, bind, key_setting, key in (lan, wan):
        if config.tls is None:
            risk = (
                "they can connect without a certificate: set tls (ca, cert and key), or "
                "just secret_file (see `quorum secret --help`)"
            )
            yield from if_reachable(bind_setting, bind, risk)
        if key is None:
            risk = f"they can take part in gossip without a key: set {key_setting}"
            yield from if_reachable(bind_setting, bind, risk)


def if_reachable(setting: str, bind: str | None, risk: str) -> Iterator[str]:
    """Yield a warning about `risk` if other machines can reach the address in a setting."""
    if not bind:
        return
    host, _ = parse_address(bind)
    if not is_loopback(host):
        yield f"{setting} {bind} is reachable from other machines, and {risk}"
