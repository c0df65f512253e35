"""Warnings about ports that other machines can use without authentication."""

from __future__ import annotations

from collections.abc import Iterator

from catalog.config import UNIX
from catalog.config.access import AccessConfig
from catalog.config.agent import AgentConfig, is_loopback, parse_address


def agent_warnings(config: AgentConfig) -> Iterator[str]:
    """Yield the warnings about the ports for Raft, gossip and requests."""
    ports = (("", config.bind, config.encrypt), ("_wan", config.bind_wan, config.encrypt_wan))
    for suffix, bind, key in ports:
        if config.tls_cert is None:
            risk = "they can connect without a certificate: set tls_ca, tls_cert and tls_key"
            yield from _if_reachable(f"bind{suffix}", bind, risk)
        if key is None:
            risk = f"they can take part in gossip without a key: set encrypt{suffix}"
            yield from _if_reachable(f"bind{suffix}", bind, risk)


def http_warnings(acl: AccessConfig, bind: str | None, *, tls: bool) -> Iterator[str]:
    """Yield the warnings about an HTTP or HTTPS port that requires no client certificates."""
    name = "https" if tls else "http"
    if remedy := _to_require_tokens(acl):
        other = "set tls_client_ca in [http_settings]" if tls else "listen on 127.0.0.1"
        yield from _if_reachable(name, bind, f"they need no token: {remedy}, or {other}")
    elif not tls:
        yield from _if_reachable(name, bind, "their tokens are not encrypted: set https instead")


def dns_warnings(acl: AccessConfig, bind: str | None, *, recursive: bool) -> Iterator[str]:
    """Yield the warnings about a DNS port. Its clients cannot present tokens of their own."""
    if remedy := _to_require_tokens(acl):
        risk = f"they can look up services and nodes: {remedy}, or listen on 127.0.0.1"
        yield from _if_reachable("dns", bind, risk)
    if recursive:
        risk = "they can use it as a resolver: remove recursors, or listen on 127.0.0.1"
        yield from _if_reachable("dns", bind, risk)


def _to_require_tokens(acl: AccessConfig) -> str:
    """Return the change after which each client needs a token; empty: none is needed."""
    if not acl.enabled or acl.default_policy != "deny":
        return 'set enabled = true and default_policy = "deny" in [acl]'
    if acl.report_only:
        return "set report_only = false in [acl]"
    return "remove the token default from [acl]" if acl.default else ""


def _if_reachable(setting: str, bind: str | None, risk: str) -> Iterator[str]:
    if bind and not bind.startswith(UNIX) and not is_loopback(parse_address(bind)[0]):
        yield f"{setting} {bind} is reachable from other machines, and {risk}"
