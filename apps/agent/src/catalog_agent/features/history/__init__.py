"""The cluster's recent history, and an overview of its problems."""

from catalog_agent.features.history.overview import Overviews
from catalog_agent.features.history.part import History
from catalog_agent.features.history.polled_overview import poll_overview
from catalog_agent.features.history.values import (
    HistoryEvent,
    HistoryKind,
    LockHolder,
    NodeSummary,
    OverviewReport,
    PastInstance,
    Problem,
    ServiceSummary,
)

__all__ = [
    "History",
    "HistoryEvent",
    "HistoryKind",
    "LockHolder",
    "NodeSummary",
    "OverviewReport",
    "Overviews",
    "PastInstance",
    "Problem",
    "ServiceSummary",
    "poll_overview",
]
