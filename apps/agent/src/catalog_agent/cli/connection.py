"""Connecting to an agent, and the flags that locate it.

Flags override environment variables, which override the agent's configuration file. Only four
settings are read from that file, because validating all of them would slow down every command.
"""

from __future__ import annotations

import os
import sys
import tomllib
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any, Final

import trio
from attrs import evolve, frozen
from cyclopts import Parameter

import catalog
from catalog.operator import AgentStatus
from catalog_agent.addresses import DEFAULT_AGENT
from catalog_agent.cli.output import Table, print_json, print_text
from catalog_agent.cli.parameters import Agents, Name
from catalog_agent.exit_status import NO_AGENT, USAGE, Failure, sentence
from quorum import Tls
from quorumkit import address_list, first_error, read_text_file

AGENT_VARIABLE: Final = "CATALOG_AGENT"
CONFIG_VARIABLE: Final = "CATALOG_CONFIG"
TOKEN_VARIABLE: Final = "CATALOG_TOKEN"  # noqa: S105 - the name of a variable
DIRECTORY = Path("/etc/catalog")
LOOPBACK: Final = {"0.0.0.0": "127.0.0.1", "[::]": "[::1]"}  # noqa: S104 - nothing listens here
ANONYMOUS_HINT: Final = (
    "catalog: this cluster has access control, so the result may be incomplete without a token: "
    "use --token-file or CATALOG_TOKEN_FILE\n"
)


@Parameter(name="*", group="Connection")
@frozen(kw_only=True)
class Local:
    """The flags of a command that concerns one agent.

    Args:
        agent: The agent's address, or a comma-separated list. Default: $CATALOG_AGENT, then the
            address in the configuration file, then 127.0.0.1:8300.
        config: Read the address and TLS files from this agent configuration file. Default:
            $CATALOG_CONFIG, then the file in /etc/catalog.
        secret_file: The file from `quorum secret`. Default: the configuration file's setting, then
            $QUORUM_SECRET_FILE, or the secret itself in $QUORUM_SECRET.
        tls_ca: The TLS CA certificate, as PEM. Default: $CATALOG_TLS_CA.
        tls_cert: The TLS certificate, as PEM. Default: $CATALOG_TLS_CERT.
        tls_key: The TLS private key, as PEM. Default: $CATALOG_TLS_KEY.
        token_file: Read the access token from this file. Default: $CATALOG_TOKEN_FILE, or the token
            itself in $CATALOG_TOKEN.
        json: Print JSON, for scripts.

    """

    agent: Agents | None = None
    config: Path | None = None
    secret_file: Path | None = None
    tls_ca: Path | None = None
    tls_cert: Path | None = None
    tls_key: Path | None = None
    token_file: Path | None = None
    json: bool = False

    @asynccontextmanager
    async def connect(
        self,
        registry_type: type[catalog.BaseRegistry] = catalog.Registry,
        *,
        filtered: bool = False,
        one_agent: bool = False,
    ) -> AsyncIterator[catalog.Catalog]:
        """Connect to the agent until the block ends; raise `Failure` if that is not possible.

        Args:
            registry_type: a class with the parts that the command calls.
            filtered: access control may leave out parts of the result without an error, so a user
                without a token gets a hint.
            one_agent: the command concerns the agent itself, so no other one may take its place.

        """
        found = self.located()
        assert found.agent is not None
        if one_agent and len(address_list(found.agent)) > 1:
            raise Failure(
                f"this command concerns one agent, but there are several addresses "
                f"({found.agent}): choose one with --agent",
                USAGE,
            )
        async with AsyncExitStack() as stack:
            try:
                token = found.token()
                opening = catalog.connect(
                    found.agent,
                    registry_type,
                    **self._secret_arguments(),
                    tls=found.tls(),
                    token=token,
                )
                client = await stack.enter_async_context(opening)
            except* (catalog.QuorumError, OSError, ValueError) as errors:
                raise _connection_failure(first_error(errors), found.agent) from None
            if filtered and not token and (await client.call(AgentStatus.info)).needs_token:
                sys.stderr.write(ANONYMOUS_HINT)
            yield self._scoped(client)

    def show(self, value: object, *text: str | Table) -> None:
        """Print a result: the value with `--json`, else the lines and tables."""
        if self.json:
            print_json(value)
        else:
            print_text(*text)

    def located(self) -> Local:
        """Return these flags, completed from the environment and the agent's configuration file."""
        agent, settings = self._agent_and_settings()
        host, _, port = str(settings.get("bind", DEFAULT_AGENT)).rpartition(":")
        configured = settings | _tls_flags(settings)
        files: dict[str, Any] = {}
        for name in ("tls_ca", "tls_cert", "tls_key", "token_file"):
            given = getattr(self, name) or os.environ.get(f"CATALOG_{name.upper()}")
            if file := given or configured.get(name):
                files[name] = Path(str(file))
        return evolve(self, agent=agent or f"{LOOPBACK.get(host, host)}:{port}", **files)

    def _agent_and_settings(self) -> tuple[str | None, dict[str, Any]]:
        agent = self.agent or (None if self.config else os.environ.get(AGENT_VARIABLE))
        path = self.config or os.environ.get(CONFIG_VARIABLE)
        return agent, _read(Path(path)) if path else {} if agent else _installed_settings()

    def _secret_arguments(self) -> dict[str, Any]:
        """Return the arguments of `catalog.connect` for the secret."""
        if self.secret_file is not None:
            return {"secret_file": self.secret_file}
        _, settings = self._agent_and_settings()
        return {name: settings.get(name) for name in ("secret", "secret_file")}

    def token(self) -> str:
        """Return the access token. It is never an argument, which other users could see."""
        if self.token_file is None:
            return os.environ.get(TOKEN_VARIABLE, "")
        return read_text_file(self.token_file).strip()

    def tls(self) -> Tls | None:
        """Return the TLS files, if there are any."""
        if self.tls_ca and self.tls_cert and self.tls_key:
            return Tls(ca=self.tls_ca, cert=self.tls_cert, key=self.tls_key)
        if self.tls_ca or self.tls_cert or self.tls_key:
            raise catalog.ConfigError("--tls-ca, --tls-cert and --tls-key belong together")
        return None

    def _scoped(self, client: catalog.Catalog) -> catalog.Catalog:
        return client


@Parameter(name="*", group="Connection")
@frozen(kw_only=True)
class Anywhere(Local):
    """The flags of a command that any data centre can answer.

    Args:
        dc: The data centre to query. Default: the agent's.

    """

    dc: Name = ""

    def _scoped(self, client: catalog.Catalog) -> catalog.Catalog:
        return client.at(self.dc) if self.dc else client


LOCAL: Final = Local()
ANYWHERE: Final = Anywhere()
"""The defaults of these parameters."""


def _connection_failure(error: BaseException, agent: str) -> Failure:
    """Distinguish wrong flags, an agent that is not running, and one that refuses connections."""
    if not isinstance(error, catalog.NoServers):
        return Failure(sentence(error), USAGE)
    cause = error.__cause__
    if cause is None or isinstance(cause, OSError | trio.TooSlowError):
        text = f"no agent answers at {agent}; start it, or choose another with --config or --agent"
        return Failure(text, NO_AGENT)
    why = str(cause) or "it does not accept this certificate or secret; its log has the reason"
    return Failure(f"cannot connect to the agent at {agent}: {why}", NO_AGENT)


def _installed_settings() -> dict[str, Any]:
    """Return the settings of the only agent in `DIRECTORY`; empty if there is none."""
    files = {path: _read(path) for path in sorted(DIRECTORY.glob("*.toml"))}
    agents = [path for path, settings in files.items() if "name" in settings]
    if len(agents) > 1:
        raise Failure(
            f"{DIRECTORY} configures several agents ({', '.join(agent.name for agent in agents)}): "
            f"choose one with --config FILE or {CONFIG_VARIABLE}",
            USAGE,
        )
    return files[agents[0]] if agents else {}


def _tls_flags(settings: dict[str, Any]) -> dict[str, Any]:
    """Return the `[tls]` table of an agent's file under the names of the flags."""
    if not isinstance(table := settings.get("tls", {}), dict):
        raise catalog.ConfigError("the agent's file: [tls] must be a table")
    return {f"tls_{name}": file for name, file in table.items()}


def _read(path: Path) -> dict[str, Any]:
    try:
        return tomllib.loads(read_text_file(path))
    except (OSError, ValueError) as error:
        why = error.strerror if isinstance(error, OSError) else sentence(error)
        raise Failure(
            f"cannot read the agent's address from {path}: {why}; correct that, or use --agent",
            USAGE,
        ) from None
