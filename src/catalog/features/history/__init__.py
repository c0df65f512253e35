"""The cluster's recent history, and an overview of its problems.

It needs the features for services, coordinates, sessions and keys, whose changes it records.
"""

from typing import Final

from catalog import Feature
from catalog.features.history.overview import OverviewServer
from catalog.features.history.problems import ProblemReports
from catalog.features.history.requests import (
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
from catalog.features.history.server import HistoryServer
from catalog.features.history.timeline import TIMELINE, RecordAgent, RecordLeader
from catalog.features.history.values import HistoryEvent, HistoryKind, PastInstance, Problem

HISTORY: Final[Feature] = Feature(
    "history",
    [TIMELINE],
    [RecordLeader, RecordAgent],
    [History, InstancesAt],
    requests=[Overview, LockHolders, ReportAgent],
    on_agent=[ProblemReports.of],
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
