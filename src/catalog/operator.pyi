# The public names of `catalog.operator`. At run time each is imported when it is first used.

__all__: list[str]  # noqa: PYI035 - all names below

from catalog.cluster.membership import Membership as Membership
from catalog.cluster.operator import Operator as Operator
from catalog.cluster.reports import HealthReport as HealthReport
from catalog.cluster.reports import Peer as Peer
from catalog.cluster.reports import PeersReport as PeersReport
from catalog.cluster.reports import ServerHealth as ServerHealth
from catalog.cluster.status import AgentStatus as AgentStatus
from catalog.members import AgentDetails as AgentDetails
from catalog.members import AgentInfo as AgentInfo
from catalog.members import KeyAction as KeyAction
from catalog.members import KeysReport as KeysReport
from catalog.members import MemberHealth as MemberHealth
from catalog.members import Role as Role
from catalog.node.access.server import AccessServer as AccessServer
from catalog.node.control import AgentControl as AgentControl
from catalog.registry.settings import Settings as Settings
from catalog.wan.route import Wan as Wan
from catalog.wan.view import Datacenter as Datacenter
from catalog.wan.view import WanServer as WanServer
