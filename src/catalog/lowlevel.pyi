# The public names of `catalog.lowlevel`. At run time each is imported when it is first used.

__all__: list[str]  # noqa: PYI035 - all names below

from catalog.config.addresses import parse_address as parse_address
from catalog.config.agent import DATACENTER as DATACENTER
from catalog.config.agent import is_loopback as is_loopback
from catalog.config.open_ports import if_reachable as if_reachable
from catalog.config.tls import ROLE_NAME as ROLE_NAME
from catalog.config.tls import role_name as role_name
from catalog.node.gossip_services.view import EVERYTHING as EVERYTHING
from catalog.node.gossip_services.view import GossipView as GossipView
from catalog.node.local.registrations import NODE_MAINTENANCE as NODE_MAINTENANCE
from catalog.node.local.registrations import SERVICE_MAINTENANCE as SERVICE_MAINTENANCE
from catalog.node.running import RunningNode as RunningNode
from catalog.node.server import RunningServer as RunningServer
from catalog.port.offers import CALLER_ADDRESS as CALLER_ADDRESS
from catalog.port.offers import AgentCall as AgentCall
from catalog.port.offers import call_of as call_of
from catalog.registry.access.authorizer import permissions_of as permissions_of
from catalog.registry.access.rules import NAMED as NAMED
from catalog.registry.access.rules import UNNAMED as UNNAMED
from catalog.registry.access.values import ANONYMOUS as ANONYMOUS
from catalog.registry.access.values import BUILT_IN as BUILT_IN
from catalog.registry.calls import written as written
from catalog.registry.coordinates import nearest_first as nearest_first
from catalog.registry.indexes import Indexes as Indexes
from catalog.registry.keys.part import Tombstone as Tombstone
from catalog.registry.services.checks import SEVERITY as SEVERITY
from catalog.registry.services.checks import Probe as Probe
from catalog.registry.services.limits import check_tags as check_tags
from catalog.registry.services.limits import is_host_name as is_host_name
from catalog.registry.services.tables import InstanceRow as InstanceRow
from catalog.registry.services.tables import NodeRow as NodeRow
from catalog.registry.services.tables import service_topic as service_topic
from catalog.registry.sessions.part import require_session as require_session
from catalog.registry.timers import Timers as Timers
from catalog.servers.servers import Servers as Servers
from catalog.statistics import Gauge as Gauge
from catalog.turns import take_turn as take_turn
from catalog.unchecked import evolve_unchecked as evolve_unchecked
