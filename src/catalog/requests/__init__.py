"""Requests: everything that an agent can be asked, as immutable values.

The same value is passed to an agent in this process, sent to an agent in another one, and forwarded
from a client agent to a server or from a server to the leader. Each request is declared once, with
its fields, its result and the agents that can answer it: see `catalog.requests.base`.

    agent           members, summary, leave, reload, metrics, gossip encryption keys
    registrations   services and checks that are registered with the agent
    reads           everything that is read from the catalog
    writes          commands for the replicated log
    operator        Raft configuration, leadership, autopilot, snapshots
    monitoring      overview, history, holders of locks
    user_events     messages to all agents
    datacenters     the WAN gossip pool
    access          tokens, policies and roles

All of their names can be imported from here.
"""

from catalog.requests import (
    access,
    agent,
    base,
    datacenters,
    monitoring,
    operator,
    reads,
    registrations,
    user_events,
    writes,
)
from catalog.requests.access import *
from catalog.requests.agent import *
from catalog.requests.base import *
from catalog.requests.datacenters import *
from catalog.requests.monitoring import *
from catalog.requests.operator import *
from catalog.requests.reads import *
from catalog.requests.registrations import *
from catalog.requests.user_events import *
from catalog.requests.writes import *

__all__ = (
    access.__all__
    + agent.__all__
    + base.__all__
    + datacenters.__all__
    + monitoring.__all__
    + operator.__all__
    + reads.__all__
    + registrations.__all__
    + user_events.__all__
    + writes.__all__
)
