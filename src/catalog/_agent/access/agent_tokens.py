"""The tokens that an agent uses for its own requests, and for requests without a token.

Tokens set with `AgentTokens.set` override the configuration file. They are persisted in
`data_dir/tokens.json`, which only the agent's user can read.
"""

from __future__ import annotations

import enum
from collections.abc import Callable
from logging import WARNING
from pathlib import Path
from typing import Final

import trio

from catalog._cluster.callers import WRITE, Caller, Need, needs
from catalog._cluster.config.access import AccessConfig
from catalog._cluster.config.saved_files import SavedFile
from catalog._cluster.log import log_event
from catalog._cluster.rpc.offers import offered
from catalog.errors import DISABLED, AccessDisabled, QuorumError

FILE: Final = "tokens.json"


class AgentToken(enum.Enum):
    """The purposes for which an agent holds a token."""

    DEFAULT = "default"
    """The token for HTTP and DNS requests that do not present one."""
    AGENT = "agent"
    """The token for the agent's own node and coordinate. It takes precedence over the default."""
    DNS = "dns"
    """The token for DNS queries. It takes precedence over the default token."""
    RECOVERY = "agent_recovery"
    """A token known only to this agent, which can manage it even when no server responds."""
    REPLICATION = "replication"
    """Stored for compatibility with Consul's clients, but unused."""
    SERVICES = "config_file_service_registration"
    """The token for the services in the configuration file. It takes precedence over the default
    token."""


class AgentTokens:
    """The agent's token secrets, by purpose."""

    def __init__(self, config: AccessConfig, directory: Path | None, *, server: bool) -> None:
        """Read the saved tokens; raise `StartError` if the file is damaged."""
        self.is_enabled: Callable[[], bool] = lambda: config.enabled
        """Returns whether the cluster has access control."""
        self._configured_tokens = {
            AgentToken.DEFAULT: config.default,
            AgentToken.AGENT: config.agent,
            AgentToken.DNS: config.dns,
            AgentToken.RECOVERY: config.agent_recovery,
        }
        self._fallback_token = config.initial_management if server else ""
        """The token for a server's own work, if there is no other."""
        remedy = "move it aside, and set the tokens again"
        self._file = SavedFile(directory, FILE, dict[str, str], remedy)
        self._save_lock = trio.Lock()
        self._saved_tokens = self._file.load() or {}
        if config.enabled and self.default:
            text = (
                "HTTP and DNS clients without a token have the permissions of the default token; "
                "prefer a token for each client, and the dns token"
            )
            log_event(WARNING, "default_token", text)

    def get(self, purpose: AgentToken) -> str:
        """Return the token for exactly this purpose, without fallbacks; empty if there is none."""
        if saved_token := self._saved_tokens.get(purpose.value):
            return saved_token
        return self._configured_tokens.get(purpose, "")

    @property
    def default(self) -> str:
        """The token for requests that do not present one."""
        return self.get(AgentToken.DEFAULT)

    @property
    def agent(self) -> str:
        """The token for the agent's own work."""
        return self.get(AgentToken.AGENT) or self.default or self._fallback_token

    @property
    def dns(self) -> str:
        """The token for DNS."""
        return self.get(AgentToken.DNS) or self.default

    @property
    def services(self) -> str:
        """The token for the services in the configuration file."""
        return self.get(AgentToken.SERVICES) or self.default or self.agent

    @offered()
    @needs(Need("agent", WRITE))
    async def set(self, _caller: Caller, purpose: AgentToken, secret: str) -> None:
        """Set and save a token. An empty secret restores the token from the configuration.

        Raises:
            AccessDisabled: the cluster has no access control.
            ConfigError: the secret is malformed.
            QuorumError: the token could not be saved. It is in use until the agent stops.

        """
        if not self.is_enabled():
            raise AccessDisabled(DISABLED)
        AccessConfig(agent=secret)  # raises if the secret would be invalid as a setting
        self._saved_tokens[purpose.value] = secret
        await self._save()

    async def _save(self) -> None:
        """Write the tokens to their file, or log a warning if the agent has no data directory."""
        if self._file.directory is None:
            text = "this agent has no data_dir: its tokens are lost when it stops"
            log_event(WARNING, "tokens_not_saved", text)
            return
        try:
            async with self._save_lock:  # keeps an older snapshot from overwriting a newer one
                snapshot = dict(self._saved_tokens)
                await trio.to_thread.run_sync(self._file.save, snapshot)
        except OSError as error:
            raise QuorumError(
                f"{self._file} cannot be written: {error}. The token is in use until this agent "
                f"stops: correct the cause, and set it again"
            ) from error
