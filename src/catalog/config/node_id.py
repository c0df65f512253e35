"""The ID of an agent's node: a UUID that stays the same while the node keeps its data.

Names can be given to another machine, and service IDs are unique on one node only. So clients such
as Traefik tell the instances of a service apart by node ID and service ID.
"""

from __future__ import annotations

import uuid
from pathlib import Path
from typing import Final

from attrs import evolve

from catalog.config.agent import AgentConfig
from catalog.config.saved_files import read_saved
from catalog.errors import StartError
from quorumkit.durable_files import write_durably

FILE: Final = "node-id"


def with_node_id(config: AgentConfig) -> AgentConfig:
    """Return the settings with a node ID: that of the settings or of `data_dir`, or a new one.

    Raises:
        StartError: the file in `data_dir` cannot be read or written, or does not contain a UUID.

    """
    if config.node_id:
        return config
    if config.data_dir is None:
        return evolve(config, node_id=str(uuid.uuid4()))
    return evolve(config, node_id=_stored(config.data_dir / FILE))


def _stored(path: Path) -> str:
    remedy = "it does not contain a UUID: delete it, and the agent chooses a new node ID"
    node_id = read_saved(path, lambda data: uuid.UUID(data.decode().strip()), remedy)
    if node_id is None:
        node_id = uuid.uuid4()
        try:
            path.parent.mkdir(0o700, parents=True, exist_ok=True)  # it will contain secrets
            write_durably(path, f"{node_id}\n".encode())
        except OSError as error:
            raise StartError(f"{path} cannot be written: {error.strerror}") from error
    return str(node_id)
