"""The methods with which operators inspect and change a cluster, and their results.

Any agent answers them: `await catalog.call(Operator.health)`. The autopilot's configuration is
replicated, so it is changed by `await catalog.do(Settings.set_autopilot, config)`.
"""

from catalog.cluster.membership import Membership
from catalog.cluster.operator import Operator
from catalog.cluster.reports import HealthReport, Peer, PeersReport, ServerHealth
from catalog.cluster.status import AgentStatus
from catalog.members import AgentDetails, AgentInfo, KeyAction, KeysReport
from catalog.node.control import AgentControl
from catalog.registry.settings import Settings
from catalog.wan.route import Wan
from catalog.wan.view import Datacenter, WanServer

__all__ = [
    "AgentControl",
    "AgentDetails",
    "AgentInfo",
    "AgentStatus",
    "Datacenter",
    "HealthReport",
    "KeyAction",
    "KeysReport",
    "Membership",
    "Operator",
    "Peer",
    "PeersReport",
    "ServerHealth",
    "Settings",
    "Wan",
    "WanServer",
]
