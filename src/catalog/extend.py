"""The names for features that are more than tables, commands and queries.

Such a feature has parts that run on each agent or server, requests of its own, permissions, or a
table with its own storage. See docs/contributing/extending.md.
"""

from catalog.cluster.members import KnownAgents
from catalog.cluster.metadata import KnownAgent
from catalog.cluster.requests import MemberHealth, Role
from catalog.node.base import BaseNode
from catalog.node.part import Guard, Part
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
from catalog.statistics import Gauge
from catalog.store.changes import ChangeKind, ChangeLog, RowChange
from catalog.store.command import Refusal, check_cas
from catalog.store.content import (
    BaseTable,
    Content,
    Edit,
    Groups,
    Indexes,
    in_parts,
    net_changes,
    rebased,
    written,
)
from catalog.store.query import QueryRequest, request_for
from catalog.store.table import Rows
from catalog.store.topics import Group, Topic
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
    "BaseNode",
    "BaseSubscription",
    "BaseTable",
    "Batch",
    "Blocking",
    "Caller",
    "ChangeKind",
    "ChangeLog",
    "Content",
    "Delta",
    "Edit",
    "Gauge",
    "Group",
    "Groups",
    "Guard",
    "Handler",
    "Handlers",
    "Indexes",
    "KnownAgent",
    "KnownAgents",
    "MemberHealth",
    "Need",
    "Part",
    "Push",
    "QueryRequest",
    "Refusal",
    "Request",
    "Role",
    "RowChange",
    "Rows",
    "Streaming",
    "Topic",
    "Write",
    "answers",
    "check_cas",
    "dumps",
    "in_parts",
    "loads",
    "need",
    "net_changes",
    "rebased",
    "request",
    "request_for",
    "take_turn",
    "written",
]
