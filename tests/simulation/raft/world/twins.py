"""Twins: two live processes with one name, such as a replaced server and its replacement.

The simulators identify a process by its label. The twin of `n1` has the label `n1'`.
"""

from __future__ import annotations

from quorum._core.messages import NodeId


def twin_of(name: NodeId) -> str:
    """Return the label of the second process with this name."""
    return f"{name}'"


def name_of(label: str) -> NodeId:
    """Return the name by which Raft knows a process."""
    return label.removesuffix("'")
