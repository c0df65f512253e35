"""The names for features that are more than tables, commands and queries.

Such a feature has parts that run on each agent or server, requests of its own, permissions, or a
table with its own storage. See docs/extending.md.
"""

from catalog.cluster.members import KnownAgents
from catalog.cluster.metadata import KnownAgent
from catalog.cluster.requests import MemberHealth, Role
from catalog.node.feature import Guard, Part
from catalog.node.statistics import Gauge
from catalog.rpc.codec import dumps, loads
from catalog.rpc.needs import FILTERED, HIDDEN, OPEN, READ, WRITE, Access, Caller, Need, need
from catalog.rpc.request import (
    Answerer,
    Ask,
    Blocking,
    Handler,
    Handlers,
    Push,
    Request,
    Streaming,
    answers,
    request,
)
from catalog.rpc.turns import take_turn
from catalog.store.changes import ChangeKind, RowChange
from catalog.store.command import Refusal, check_cas
from catalog.store.content import BaseTable, Content
from catalog.store.table import Rows
from catalog.store.transactions import Batch
from catalog.store.write import Write
from catalog.watch.feed import Delta
from catalog.watch.subscriptions import BaseSubscription

__all__ = [
    "FILTERED",
    "HIDDEN",
    "OPEN",
    "READ",
    "WRITE",
    "Access",
    "Answerer",
    "Ask",
    "BaseSubscription",
    "BaseTable",
    "Batch",
    "Blocking",
    "Caller",
    "ChangeKind",
    "Content",
    "Delta",
    "Gauge",
    "Guard",
    "Handler",
    "Handlers",
    "KnownAgent",
    "KnownAgents",
    "MemberHealth",
    "Need",
    "Part",
    "Push",
    "Refusal",
    "Request",
    "Role",
    "RowChange",
    "Rows",
    "Streaming",
    "Write",
    "answers",
    "check_cas",
    "dumps",
    "loads",
    "need",
    "request",
    "take_turn",
]
