"""The environment variables. Commands read them without importing a whole server."""

from collections.abc import Mapping
from typing import Any, Final

from quorum._config import Config
from quorum.errors import ConfigError
from quorum.net._tls import Tls
from quorumkit._settings import from_table, read

PREFIX: Final = "QUORUM_"
"""The prefix of the environment variables."""

TABLES: Final[Mapping[str, Any]] = {"raft": Config, "tls": Tls}
"""The class for each table of the settings file."""

TLS_VARIABLES: Final = {"ca": "QUORUM_TLS_CA", "cert": "QUORUM_TLS_CERT", "key": "QUORUM_TLS_KEY"}
"""The variable for each file of `Tls`. `quorum serve` sets them for its application."""


def tls_from_environment(**overrides: str) -> Tls | None:
    """Return a client's certificate files, if any are set; raise `ConfigError` if some are not."""
    files = read(None, f"{PREFIX}TLS_", tables=(), error=ConfigError)[0] | overrides
    return from_table(Tls, files, "tls", error=ConfigError) if files else None
