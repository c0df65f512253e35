"""The cluster's recent history, and an overview of its problems.

It needs the features for services, coordinates, sessions and keys, whose changes it records,
and the one for gossip services.
"""

from typing import Final

from catalog import Feature
from catalog_agent.features.history.gossip_overview import GossipOverview
from catalog_agent.features.history.overview import OverviewServer
from catalog_agent.features.history.problems import ProblemReports
from catalog_agent.features.history.requests import (
    History,
    InstancesAt,
    LockHolder,
    LockHolders,
    NodeSummary,
    Overview,
    OverviewReport,
    ReportAgent,
    ServiceSummary,
)
from catalog_agent.features.history.server import HistoryServer
from catalog_agent.features.history.timeline import TIMELINE, RecordAgent, RecordLeader
from catalog_agent.features.history.values import HistoryEvent, HistoryKind, PastInstance, Problem

HISTORY: Final[Feature] = Feature(
    "history",
    [TIMELINE],
    [RecordLeader, RecordAgent],
    [History, InstancesAt],
    requests=[Overview, LockHolders, ReportAgent],
    on_agent=[GossipOverview, ProblemReports.of],
    on_server=[HistoryServer, OverviewServer],
)

__all__ = [
    "HISTORY",
    "History",
    "HistoryEvent",
    "HistoryKind",
    "InstancesAt",
    "LockHolder",
    "LockHolders",
    "NodeSummary",
    "Overview",
    "OverviewReport",
    "PastInstance",
    "Problem",
    "ServiceSummary",
]
