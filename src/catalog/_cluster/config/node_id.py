"""The ID of an agent's node: a UUID that stays the same while the node keeps its data.

A name can be reassigned to another machine, and service IDs are unique only within a node. Clients
such as Traefik therefore identify an instance by its node ID and service ID.
"""

from __future__ import annotations

import uuid
from typing import Final

from attrs import evolve

from catalog._cluster.config.agent import AgentConfig
from catalog._cluster.config.saved_files import SavedFile
from catalog.errors import StartError

FILE: Final = "node-id"


def with_node_id(config: AgentConfig) -> AgentConfig:
    """Return the settings with a node ID: configured, saved in `data_dir`, or newly generated.

    Raises:
        StartError: the file in `data_dir` cannot be read or written, or does not contain a UUID.

    """
    if config.node_id:
        return config
    remedy = "it does not contain a UUID: move it aside, and the agent chooses a new node ID"
    file = SavedFile(config.data_dir, FILE, uuid.UUID, remedy)
    node_id = file.load()
    if node_id is None:
        node_id = uuid.uuid4()
        try:
            file.save(node_id)
        except OSError as error:
            raise StartError(f"{file} cannot be written: {error.strerror}") from error
    return evolve(config, node_id=str(node_id))
