"""A registry like Consul, made only of the public names of `quorum` and `rumor`.

docs/tutorials/small-registry.md builds it step by step.
"""

from .agent import Agent, Subscription, open_agent
from .checks import Heartbeats, tcp_check
from .servers import ServerSettings
from .state import Instance

__all__ = [
    "Agent",
    "Heartbeats",
    "Instance",
    "ServerSettings",
    "Subscription",
    "open_agent",
    "tcp_check",
]
