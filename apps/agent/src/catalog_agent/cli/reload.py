"""Applies a reloaded configuration file to a running agent."""

from __future__ import annotations

import logging
from contextlib import suppress

import trio
from attrs import evolve

import catalog
from catalog import NotRegistered, QuorumError
from catalog_agent.cli.config_file import RELOADED, Settings
from quorumkit import reason_of

log = logging.getLogger("catalog")


RETRY_SECONDS = 5.0
AT_START = ("encrypt", "encrypt_wan", "join", "retry_join", "bootstrap_expect")
"""Settings that only matter while an agent starts, so a change needs no restart."""
FIRST_VALUES = ("default_policy", "report_only", "primary_datacenter", "enabled")
"""Settings of `[acl]` that only matter until a cluster has access control."""


class Configured:
    """Registers the services of the file, and retries while a token or a leader is missing."""

    def __init__(self, agent: catalog.Agent, settings: Settings) -> None:
        self._agent = agent
        self._access = agent.node.access
        self._settings = settings
        self._secret = settings.config.read_secret()
        self._pending = {service.id: "" for service in settings.services}
        """The last error of each service that is not registered yet."""
        self._turn = trio.Lock()

    async def run(self) -> None:
        """Register the pending services until cancelled."""
        while True:
            for service in self._settings.services:
                async with self._turn:
                    if service.id in self._pending and service in self._settings.services:
                        await self._register(service)
            await trio.sleep(RETRY_SECONDS)

    def _catalog(self, service_id: str) -> catalog.Catalog:
        token = self._settings.service_tokens.get(service_id)
        return self._agent.with_token(token or self._access.tokens.services)

    async def _register(self, service: catalog.Service) -> str:
        try:
            await self._catalog(service.id).register(service, keep=False)
        except QuorumError as error:
            line = f"service {service.id} is not registered yet: {reason_of(error)}"
            if line != self._pending.get(service.id):
                waits = isinstance(error, catalog.Unavailable | catalog.Indeterminate)
                log.log(logging.INFO if waits else logging.WARNING, "%s", line)
            self._pending[service.id] = line
            return line
        self._pending.pop(service.id, None)
        return f"service {service.id} is registered"

    async def _deregister(self, service_id: str) -> str:
        self._pending.pop(service_id, None)
        try:
            with suppress(NotRegistered):  # a user has deregistered it
                await self._catalog(service_id).deregister(service_id)
        except QuorumError as error:
            return f"service {service_id} is not deregistered yet: {reason_of(error)}"
        return f"service {service_id} is deregistered"

    async def apply(self, new: Settings) -> tuple[str, ...]:
        """Apply new settings; return a line for each change, and for those that need a restart.

        Raises:
            ConfigError: the TLS files or the secret cannot be used; nothing was changed.

        """
        async with self._turn:
            old = self._settings
            lines = []
            if new.config.read_secret() != self._secret:
                lines.append("needs a restart: the changed secret")
            if expires := self._agent.renew_certificates():
                lines.append(f"the certificate is valid until {expires:%Y-%m-%d %H:%M:%S} UTC")
            if new.log_level != old.log_level:
                logging.getLogger().setLevel(new.log_level.upper())
                lines.append(f"log_level is {new.log_level}")
            if warning := self._access.enforcement.reconfigure(new.config.acl):
                lines.append(warning)
            if self._access.enforcement.value.enabled:  # a restart would not apply these either
                first_values = {name: getattr(new.config.acl, name) for name in FIRST_VALUES}
                acl = evolve(old.config.acl, **first_values)
                old = evolve(old, config=evolve(old.config, acl=acl))
            gone = {service.id for service in old.services} - {
                service.id for service in new.services
            }
            lines += [await self._deregister(service_id) for service_id in gone]
            self._settings = evolve(old, **{name: getattr(new, name) for name in RELOADED})
            for service in new.services:
                same = old.service_tokens.get(service.id) == new.service_tokens.get(service.id)
                if not same or service not in old.services or service.id in self._pending:
                    lines.append(await self._register(service))
        fixed = old.fixed(new)
        if later := [name for name in fixed if name in AT_START]:
            lines.append(f"used at the next start: {', '.join(later)}")
        if others := [name for name in fixed if name not in later]:
            lines.append(f"needs a restart: {', '.join(others)}")
        return tuple(sorted(lines)) or ("nothing has changed",)
