# The public names of `catalog.lowlevel`. At run time each is imported when it is first used.

__all__: list[str]  # noqa: PYI035 - all names below

from catalog._cluster.callers import ANY_WRITE as ANY_WRITE
from catalog._cluster.config.addresses import parse_address as parse_address
from catalog._cluster.config.agent import DATACENTER as DATACENTER
from catalog._cluster.config.agent import is_loopback as is_loopback
from catalog._cluster.config.open_ports import if_reachable as if_reachable
from catalog._cluster.config.tls import ROLE_NAME as ROLE_NAME
from catalog._cluster.config.tls import role_name as role_name
from catalog._cluster.rpc.offers import CALLER_ADDRESS as CALLER_ADDRESS
from catalog._cluster.rpc.offers import AgentCall as AgentCall
from catalog._cluster.rpc.offers import call_of as call_of
from catalog._cluster.turns import take_turn as take_turn
from catalog._cluster.unchecked import evolve_unchecked as evolve_unchecked
from catalog._node.gossip_services.view import EVERYTHING as EVERYTHING
from catalog._node.gossip_services.view import GossipView as GossipView
from catalog._node.local.registrations import NODE_MAINTENANCE as NODE_MAINTENANCE
from catalog._node.local.registrations import SERVICE_MAINTENANCE as SERVICE_MAINTENANCE
from catalog._node.raft_server import RunningServer as RunningServer
from catalog._node.running import RunningNode as RunningNode
from catalog._node.servers.no_ops import is_no_op as is_no_op
from catalog._node.servers.servers import Servers as Servers
from catalog._node.statistics import Gauge as Gauge
from catalog._registry.access.authorizer import permissions_of as permissions_of
from catalog._registry.access.part import keep_protection as keep_protection
from catalog._registry.access.rules import NAMED as NAMED
from catalog._registry.access.rules import UNNAMED as UNNAMED
from catalog._registry.access.values import ANONYMOUS as ANONYMOUS
from catalog._registry.access.values import BUILT_IN as BUILT_IN
from catalog._registry.calls import written as written
from catalog._registry.coordinates import nearest_first as nearest_first
from catalog._registry.indexes import Indexes as Indexes
from catalog._registry.keys.part import Tombstone as Tombstone
from catalog._registry.services.checks import SEVERITY as SEVERITY
from catalog._registry.services.checks import Probe as Probe
from catalog._registry.services.limits import check_tags as check_tags
from catalog._registry.services.limits import is_host_name as is_host_name
from catalog._registry.services.tables import InstanceRow as InstanceRow
from catalog._registry.services.tables import NodeRow as NodeRow
from catalog._registry.services.tables import service_topic as service_topic
from catalog._registry.sessions.part import require_session as require_session
from catalog._registry.timers import Timers as Timers
