"""Applies a reloaded configuration file to a running agent."""

from __future__ import annotations

import logging

import catalog
from catalog.errors import CatalogError, NotRegistered
from catalog.interfaces.cli.config_file import Settings

__all__ = ["apply", "register"]

log = logging.getLogger("catalog")


async def register(agent: catalog.Agent, settings: Settings) -> None:
    """Register the services of a file; the agent repeats what cannot be written yet."""
    for service in settings.services:
        try:
            await agent.register(service)
        except (catalog.Unavailable, catalog.Indeterminate) as error:
            log.info("service %s is not in the catalog yet: %s", service.id, error)


async def apply(agent: catalog.Agent, old: Settings, new: Settings) -> tuple[str, ...]:
    """Apply new settings; return a line for each change, and for those that need a restart.

    Raises:
        ConfigError: the TLS files cannot be used; nothing was changed.

    """
    lines = []
    if expires := agent.renew_certificates():
        lines.append(f"the certificate is valid until {expires:%Y-%m-%d %H:%M:%S} UTC")
    if new.log_level != old.log_level:
        logging.getLogger().setLevel(new.log_level.upper())
        lines.append(f"log_level is {new.log_level}")
    before = {service.id: service for service in old.services}
    after = {service.id: service for service in new.services}
    for service_id in before.keys() - after.keys():
        try:
            await agent.deregister(service_id)
        except NotRegistered:
            continue  # a user has deregistered it
        except CatalogError as error:
            log.info("service %s is not out of the catalog yet: %s", service_id, error)
        lines.append(f"service {service_id} is deregistered")
    for service_id, service in after.items():
        if before.get(service_id) != service:
            lines.append(f"service {service_id} is registered")
            await register(agent, Settings(new.config, (service,)))
    if fixed := old.fixed(new):
        lines.append(f"needs a restart: {', '.join(fixed)}")
    return tuple(sorted(lines)) or ("nothing has changed",)
