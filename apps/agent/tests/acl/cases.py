"""The agent's calls, HTTP endpoints and DNS names, with the permissions that they need.

They continue `tests.catalog.agent.access.cases`, which explains the notation.
"""

from __future__ import annotations

from catalog_agent.features.events import UserEvents
from catalog_agent.features.history import History, Overviews
from catalog_agent.features.queries import (
    PreparedQuery,
    Queries,
    QueryExecution,
    QueryService,
)
from catalog_agent.features.restores import Restores
from tests.catalog.agent.access.cases import (
    ANONYMOUS,
    ID,
    NOBODY,
    ONE,
    OPEN,
    OTHER,
    REMOVE_MINE,
    REMOVE_ONE,
    Case,
    case,
)

QUERY = PreparedQuery(ID, QueryService("sv-a"), "qa")
QUERIES = [QUERY, PreparedQuery(OTHER, QueryService("absent"), "qa-token", token="root")]
MARKS = {"qa-token": "query:read:qa-token", "event-payload": "event:read:ev"}
CALLS: dict[str, list[Case]] = {
    "": [
        case(Queries.all), case(QueryExecution.execute, "qa"),
        case(QueryExecution.execute, "qa-token"), case(Queries.run, QUERY.service),
        case(UserEvents.list), case(History.events), case(History.instances_at, 2**42),
        case(Overviews.overview), case(Overviews.without_gossip, "", 1.0),
        case(History.locks), case(History.index),
    ],
    "node:write:node-x": [case(History.report_agent, "node-x", 1, ())],
    "query:read:qa-token": [case(Queries.explain, "qa-token")],
    "query:read:qa": [case(Queries.get, ID)],
    "query:write:qa": [case(Queries.set, QUERY), case(Queries.delete, ID)],
    "query:write:qa service:read:new": [case(Queries.set, PreparedQuery(ID, QueryService("new")))],
    "acl:write": [case(Queries.select, "qa"), case(Restores.last)],
    "event:write:ev": [case(UserEvents.fire, "ev")],
}  # fmt: skip

KEY = '{"Key":"AAAAAAAAAAAAAAAAAAAAAA=="}'
ENDPOINTS = {
    OPEN: """GET status/leader; GET status/peers; GET catalog/datacenters; GET agent/version;
        GET status/ready; GET coordinate/datacenters; GET agent/members?wan""",
    NOBODY: "PUT acl/bootstrap",
    "": f"""GET kv/?recurse; GET kv/ka/?keys&separator=/; GET session/info/{ID}; GET session/list;
        GET session/node/node-x; GET catalog/nodes; GET catalog/services; GET catalog/service/sv-a;
        GET catalog/connect/sv-a; GET catalog/node/node-x; GET catalog/node-services/node-x;
        GET health/service/sv-a; GET health/service/sv-ab?cached; GET health/checks/sv-a;
        GET health/node/node-x; GET health/state/any?index=1; GET agent/members; GET agent/services;
        GET agent/checks; GET event/list; GET query;
        GET query/qa/execute; GET coordinate/nodes; GET acl/token/self; GET acl/replication;
        POST acl/login; POST internal/acl/authorize [];
        GET overview; GET history; GET history/instances?at=2100-01-01T00:00:00Z; GET locks;
        GET instances; GET instances?service=sv-a; GET tables; GET tables/keys; GET tables/services;
        PUT txn [{{"KV":{{"Verb":"get-tree","Key":"k"}}}}]""",
    "key:read:ka": "GET kv/ka; GET kv/ka?raw&stale",
    "key:write:ka": f"""PUT kv/ka; PUT kv/ka?acquire={ID}; DELETE kv/ka;
        PUT txn [{{"KV":{{"Verb":"delete","Key":"ka"}}}}]""",
    "key:write:ka*": 'DELETE kv/ka?recurse; PUT txn [{"KV":{"Verb":"delete-tree","Key":"ka"}}]',
    "session:write:n1": "PUT session/create",
    "session:write:node-x": f"PUT session/renew/{ID}; PUT session/destroy/{ID}",
    "node:write:node-x": """PUT catalog/register {"Node":"node-x","Address":"10.8.0.1"};
        PUT catalog/deregister {"Node":"node-x"};
        PUT coordinate/update {"Node":"node-x","Coord":{"Vec":[0,0,0,0,0,0,0,0]}}""",
    "node:write:node-x service:write:new": """
        PUT catalog/register {"Node":"node-x","Address":"10.8.0.1","Service":{"Service":"new"}}""",
    REMOVE_ONE: 'PUT catalog/deregister {"Node":"node-x","ServiceID":"one"}',
    "service:read:sv-local": """GET agent/service/mine; GET agent/health/service/id/mine;
        GET agent/health/service/name/sv-local""",
    "node:read:node-x": "GET coordinate/node/node-x",
    "query:read:qa-token": "GET query/qa-token/explain",
    "service:write:sv-local": """PUT agent/service/register {"Name":"sv-local","ID":"mine"};
        PUT agent/service/maintenance/mine?enable=true; PUT agent/check/deregister/ttl;
        PUT agent/check/register {"Name":"more","TTL":"600s","ServiceID":"mine"};
        PUT agent/check/pass/ttl; PUT agent/check/warn/ttl; PUT agent/check/fail/ttl;
        PUT agent/check/update/ttl {"Status":"passing"}""",
    REMOVE_MINE: "PUT agent/service/deregister/mine",
    "node:write:n1": "PUT agent/maintenance?enable=true",
    "event:write:ev": "PUT event/fire/ev",
    "query:read:qa": f"GET query/{ID}",
    "query:write:qa": f"""POST query {{"Name":"qa","Service":{{"Service":"x"}}}};
        PUT query/{ID} {{"Name":"qa","Service":{{"Service":"x"}}}}; DELETE query/{ID}""",
    "agent:read:n1": """GET agent/self; GET agent/metrics; GET agent/metrics?format=prometheus;
        GET agent/monitor""",
    "agent:write:n1": """PUT agent/join/127.0.0.1:1; PUT agent/leave; PUT agent/reload;
        PUT agent/token/replication {}""",
    "operator:read": """GET operator/raft/configuration; GET operator/usage;
        GET operator/autopilot/configuration; GET operator/autopilot/health;
        GET operator/autopilot/state""",
    "operator:write": """PUT agent/force-leave/s9; DELETE operator/raft/peer?id=n1;
        POST operator/raft/transfer-leader; PUT operator/autopilot/configuration {}""",
    "keyring:read": "GET operator/keyring",
    "keyring:write": ";".join(
        f"{method} operator/keyring {KEY}" for method in ("POST", "PUT", "DELETE")
    ),
    "acl:read": f"""GET acl/tokens; GET acl/token/{ANONYMOUS}; GET acl/policies; GET acl/roles;
        GET acl/policy/{ID}; GET acl/role/{ID}; GET acl/templated-policies; PUT snapshot;
        GET acl/templated-policy/name/builtin/node;
        POST acl/templated-policy/preview/builtin/node""",
    "acl:write": f"""GET snapshot; PUT acl/token; PUT acl/token/{ANONYMOUS};
        PUT acl/token/{ANONYMOUS}/clone; DELETE acl/token/{ID}; PUT acl/policy {{"Name":"p"}};
        PUT acl/policy/{OTHER} {{"Name":"kept"}}; DELETE acl/policy/{ID}; DELETE acl/role/{ID};
        PUT acl/role {{"Name":"r"}}; PUT acl/role/{OTHER} {{"Name":"kept"}}""",
}
"""Method, path and body of requests, separated by semicolons."""

DISRUPTIVE = ("PUT agent/leave", "GET agent/monitor", "Queries.select(")
"""Requests sent only when they must be denied: they stop the agent, wait, or hide nothing."""

DNS = {
    "sv-a.service.consul A": ONE,
    "SV-A.service.consul SRV": ONE,
    "_sv-a._tag-of-a.service.consul SRV": ONE,
    "qa.query.consul A": ONE,
    "node-x.node.consul ANY": "node:read:node-x",
    "2.0.7.10.in-addr.arpa PTR": "node:read:node-xy",
}
