"""The environment variables. Commands read them without importing a whole server."""

from collections.abc import Mapping
from typing import Any, Final

from quorum._config import Config
from quorum.net._tls import Tls

PREFIX: Final = "QUORUM_"
"""The prefix of the environment variables."""

TABLES: Final[Mapping[str, Any]] = {"raft": Config, "tls": Tls}
"""The class for each table of the settings file."""
