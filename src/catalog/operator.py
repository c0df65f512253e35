"""The requests with which operators inspect and change a cluster, and their results.

Send them with `ask`, as in `await registry.ask(Health())`; send `SetAutopilotConfig` with `do`.
"""

from catalog.cluster.operator import (
    GetAutopilotConfig,
    Health,
    HealthReport,
    Peer,
    Peers,
    PeersReport,
    RemovePeer,
    ServerHealth,
    TransferLeadership,
)
from catalog.members import (
    AgentDetails,
    AgentInfo,
    ChangeKeyring,
    ForceLeave,
    Info,
    InspectAgent,
    InspectCluster,
    JoinGossip,
    KeyAction,
    KeysReport,
    Leave,
    Members,
    Metrics,
    Ready,
    Reload,
)
from catalog.cluster.settings import SetAutopilotConfig
from catalog.wan.requests import Datacenter, Datacenters, ForceLeaveWan, JoinWan, WanServer

__all__ = [
    "AgentDetails",
    "AgentInfo",
    "ChangeKeyring",
    "Datacenter",
    "Datacenters",
    "ForceLeave",
    "ForceLeaveWan",
    "GetAutopilotConfig",
    "Health",
    "HealthReport",
    "Info",
    "InspectAgent",
    "InspectCluster",
    "JoinGossip",
    "JoinWan",
    "KeyAction",
    "KeysReport",
    "Leave",
    "Members",
    "Metrics",
    "Peer",
    "Peers",
    "PeersReport",
    "Ready",
    "Reload",
    "RemovePeer",
    "ServerHealth",
    "SetAutopilotConfig",
    "TransferLeadership",
    "WanServer",
]
