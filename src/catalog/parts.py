"""Parts of the catalog for a registry of your own; see docs/extending.md.

open_listener   one port for several protocols, selected by the first four bytes of a connection
GOSSIP, RAFT    these bytes for `rumor` and `quorum`
decide          the autopilot's rules: which servers should be voters
"""

from catalog.cluster.autopilot import GossipStatus, HealthTracker, ServerState, ServerStats, decide
from catalog.config.agent import Address, format_address, parse_address
from catalog.config.autopilot import AutopilotConfig
from catalog.rpc.listener import ProtocolListener, SharedListener, open_listener
from quorum.net.tcp import MAGIC as RAFT
from rumor.wire.codec import MAGIC as GOSSIP

__all__ = [
    "GOSSIP",
    "RAFT",
    "Address",
    "AutopilotConfig",
    "GossipStatus",
    "HealthTracker",
    "ProtocolListener",
    "ServerState",
    "ServerStats",
    "SharedListener",
    "decide",
    "format_address",
    "open_listener",
    "parse_address",
]
