"""The ID of an agent's node."""

from __future__ import annotations

from uuid import UUID

import pytest

from catalog._cluster.config.agent import AgentConfig
from catalog._cluster.config.node_id import with_node_id
from catalog.errors import ConfigError, StartError

ID = "0f0f0f0f-1111-2222-3333-444444444444"


def test_a_node_keeps_its_id_with_its_data(tmp_path):
    """It is chosen at the first start."""
    config = AgentConfig("n1", data_dir=tmp_path / "new")

    first = with_node_id(config).node_id

    assert first == str(UUID(first)) == with_node_id(config).node_id
    assert first != with_node_id(AgentConfig("n1", data_dir=tmp_path / "other")).node_id


def test_a_node_without_data_has_a_new_id_each_time():
    """Two such nodes of one name are different nodes."""
    config = AgentConfig("n1")

    assert with_node_id(config).node_id != with_node_id(config).node_id


def test_a_configured_node_id_overrides_the_stored_one(tmp_path):
    """Nothing is written then."""
    config = AgentConfig("n1", data_dir=tmp_path, node_id=ID)

    assert ID == with_node_id(config).node_id
    assert [] == list(tmp_path.iterdir())
    with pytest.raises(ConfigError, match="node_id must be a UUID"):
        AgentConfig("n1", node_id="mine")


def test_a_damaged_file_is_an_error(tmp_path):
    """The node would otherwise silently become another one."""
    (tmp_path / "node-id").write_bytes(b"\xff")

    with pytest.raises(StartError, match="does not contain a UUID"):
        with_node_id(AgentConfig("n1", data_dir=tmp_path))
