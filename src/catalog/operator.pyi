# The public names of `catalog.operator`. At run time each is imported when it is first used.

__all__: list[str]  # noqa: PYI035 - all names below

from catalog._agent.access.replication import ReplicationStatus as ReplicationStatus
from catalog._agent.access.server import AccessServer as AccessServer
from catalog._agent.control import AgentControl as AgentControl
from catalog._agent.wan.route import Wan as Wan
from catalog._agent.wan.view import Datacenter as Datacenter
from catalog._agent.wan.view import WanServer as WanServer
from catalog._cluster.agent_info import AgentDetails as AgentDetails
from catalog._cluster.agent_info import AgentInfo as AgentInfo
from catalog._cluster.agent_info import KeyAction as KeyAction
from catalog._cluster.agent_info import KeysReport as KeysReport
from catalog._cluster.membership import Membership as Membership
from catalog._cluster.operator import Operator as Operator
from catalog._cluster.reports import HealthReport as HealthReport
from catalog._cluster.reports import Peer as Peer
from catalog._cluster.reports import PeersReport as PeersReport
from catalog._cluster.reports import ServerHealth as ServerHealth
from catalog._cluster.status import AgentStatus as AgentStatus
from catalog._registry.settings import Settings as Settings
