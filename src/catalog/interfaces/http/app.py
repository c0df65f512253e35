"""The routes: one line for each path, its handlers by method."""

from __future__ import annotations

from collections.abc import Awaitable
from typing import Final

from starlette.convertors import PathConvertor, register_url_convertor
from starlette.requests import Request
from starlette.responses import RedirectResponse, Response
from starlette.routing import Route
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from catalog.interfaces.http import (
    acl_policies,
    acl_tokens,
    agent,
    agent_admin,
    catalog,
    coordinate,
    disabled,
    event,
    health,
    host,
    intentions,
    keyring,
    kv,
    monitor,
    monitoring,
    operator,
    query,
    session,
    snapshot,
    status,
    txn,
)
from catalog.interfaces.http.endpoint import Endpoint, Handler, Site
from catalog.interfaces.http.errors import HttpError
from catalog.interfaces.http.responses import error_response
from catalog.interfaces.http.ui import page_routes

METHODS: Final = ("GET", "PUT", "POST", "DELETE", "HEAD", "OPTIONS", "PATCH", "TRACE")

ROUTES: Final[dict[str, dict[str, Handler]]] = {
    # Keys, sessions, transactions.
    "kv/{key:path}": {"GET": kv.get, "PUT": kv.put, "DELETE": kv.delete},
    "txn": {"PUT": txn.commit},
    "session/create": {"PUT": session.create},
    "session/destroy/{session:path}": {"PUT": session.destroy},
    "session/renew/{session:path}": {"PUT": session.renew},
    "session/info/{session:path}": {"GET": session.info},
    "session/node/{node:path}": {"GET": session.of_node},
    "session/list": {"GET": session.listing},
    # The catalog, and its health.
    "catalog/register": {"PUT": catalog.register},
    "catalog/deregister": {"PUT": catalog.deregister},
    "catalog/datacenters": {"GET": catalog.datacenters},
    "catalog/nodes": {"GET": catalog.nodes},
    "catalog/services": {"GET": catalog.services},
    "catalog/service/{service:path}": {"GET": catalog.instances},
    "catalog/connect/{service:path}": {"GET": catalog.none},
    "catalog/node/{node:path}": {"GET": catalog.one_node},
    "catalog/node-services/{node:path}": {"GET": catalog.services_of_node},
    "catalog/gateway-services/{service:path}": {"GET": catalog.none},
    "health/service/{service:path}": {"GET": health.service},
    "health/connect/{service:path}": {"GET": catalog.none},
    "health/ingress/{service:path}": {"GET": catalog.none},
    "health/checks/{service:path}": {"GET": health.checks},
    "health/node/{node:path}": {"GET": health.node},
    "health/state/{state}": {"GET": health.in_state},
    # The agent that receives the request.
    "agent/self": {"GET": agent_admin.self_},
    "agent/members": {"GET": agent_admin.members},
    "agent/services": {"GET": agent.services},
    "agent/service/register": {"PUT": agent.register_service},
    "agent/service/deregister/{service:path}": {"PUT": agent.deregister_service},
    "agent/service/maintenance/{service:path}": {"PUT": agent.maintain_service},
    "agent/service/{service:path}": {"GET": agent.one_service},
    "agent/maintenance": {"PUT": agent.maintain_node},
    "agent/checks": {"GET": agent.checks},
    "agent/check/register": {"PUT": agent.register_check},
    "agent/check/deregister/{check:path}": {"PUT": agent.deregister_check},
    "agent/check/pass/{check:path}": {"PUT": agent.pass_},
    "agent/check/warn/{check:path}": {"PUT": agent.warn},
    "agent/check/fail/{check:path}": {"PUT": agent.fail},
    "agent/check/update/{check:path}": {"PUT": agent.update},
    "agent/health/service/id/{service:path}": {"GET": agent.health_by_id},
    "agent/health/service/name/{service:path}": {"GET": agent.health_by_name},
    "agent/metrics": {"GET": agent_admin.metrics},
    "agent/host": {"GET": host.host},
    "agent/version": {"GET": agent_admin.version},
    "agent/monitor": {"GET": monitor.monitor},
    "agent/join/{address:path}": {"PUT": agent_admin.join},
    "agent/force-leave/{node:path}": {"PUT": agent_admin.force_leave},
    "agent/leave": {"PUT": agent_admin.leave},
    "agent/reload": {"PUT": agent_admin.reload},
    # User events.
    "event/fire/{name:path}": {"PUT": event.fire},
    "event/list": {"GET": event.listing},
    # Prepared queries, coordinates.
    "query": {"GET": query.listing, "POST": query.create},
    "query/{query:path}/execute": {"GET": query.execute},
    "query/{query:path}/explain": {"GET": query.explain},
    "query/{query:path}": {"GET": query.one, "PUT": query.replace, "DELETE": query.delete},
    "coordinate/datacenters": {"GET": coordinate.datacenters},
    "coordinate/nodes": {"GET": coordinate.nodes},
    "coordinate/node/{node:path}": {"GET": coordinate.node},
    "coordinate/update": {"PUT": coordinate.update},
    # The servers.
    "status/leader": {"GET": status.leader},
    "status/peers": {"GET": status.peers},
    "operator/raft/configuration": {"GET": operator.raft_configuration},
    "operator/raft/peer": {"DELETE": operator.remove_peer},
    "operator/raft/transfer-leader": {"POST": operator.transfer_leader},
    "operator/autopilot/configuration": {
        "GET": operator.rules,
        "PUT": operator.set_rules,
    },
    "operator/autopilot/health": {"GET": operator.autopilot_health},
    "operator/autopilot/state": {"GET": operator.autopilot_state},
    "operator/keyring": {
        "GET": keyring.listing,
        "POST": keyring.install,
        "PUT": keyring.use,
        "DELETE": keyring.remove,
    },
    "operator/usage": {"GET": operator.usage},
    "snapshot": {"GET": snapshot.get, "PUT": snapshot.put},
    # Access control.
    "acl/bootstrap": {"PUT": acl_tokens.bootstrap},
    "acl/tokens": {"GET": acl_tokens.tokens},
    "acl/token": {"PUT": acl_tokens.create_token},
    "acl/token/self": {"GET": acl_tokens.self_},
    "acl/token/{id}": {
        "GET": acl_tokens.token,
        "PUT": acl_tokens.update_token,
        "DELETE": acl_tokens.delete_token,
    },
    "acl/token/{id}/clone": {"PUT": acl_tokens.clone},
    "acl/policies": {"GET": acl_policies.policies},
    "acl/policy": {"PUT": acl_policies.create_policy},
    "acl/policy/name/{name:path}": {"GET": acl_policies.policy},
    "acl/policy/{id}": {
        "GET": acl_policies.policy,
        "PUT": acl_policies.update_policy,
        "DELETE": acl_policies.delete_policy,
    },
    "acl/roles": {"GET": acl_policies.roles},
    "acl/role": {"PUT": acl_policies.create_role},
    "acl/role/name/{name:path}": {"GET": acl_policies.role},
    "acl/role/{id}": {
        "GET": acl_policies.role,
        "PUT": acl_policies.update_role,
        "DELETE": acl_policies.delete_role,
    },
    "acl/templated-policies": {"GET": acl_policies.templates},
    "acl/templated-policy/name/{name:path}": {"GET": acl_policies.template},
    "acl/templated-policy/preview/{name:path}": {"POST": acl_policies.preview},
    "acl/replication": {"GET": acl_tokens.replication},
    "acl/{rest:path}": dict.fromkeys(("GET", "PUT", "POST", "DELETE"), acl_tokens.login),
    "agent/token/{kind}": {"PUT": acl_tokens.set_agent_token},
    "connect/intentions": {"GET": intentions.listing, "POST": intentions.create},
    "connect/intentions/exact": {
        "GET": intentions.get,
        "PUT": intentions.put,
        "DELETE": intentions.delete,
    },
    "connect/intentions/match": {"GET": intentions.match},
    "connect/intentions/check": {"GET": intentions.check},
    "connect/intentions/{id}": {
        "GET": intentions.get_by_id,
        "PUT": intentions.put_by_id,
        "DELETE": intentions.delete_by_id,
    },
    "internal/acl/authorize": {"POST": acl_tokens.authorize},
    # Additions to Consul's API.
    "overview": {"GET": monitoring.overview},
    "history": {"GET": monitoring.history},
    "history/instances": {"GET": monitoring.instances_at},
    "instances": {"GET": monitoring.instances},
    "locks": {"GET": monitoring.locks},
    # Features that do not exist here.
    "agent/connect/{rest:path}": dict.fromkeys(("GET", "POST"), disabled.connect),
    "connect/{rest:path}": dict.fromkeys(("GET", "PUT", "POST", "DELETE"), disabled.connect),
    "discovery-chain/{rest:path}": dict.fromkeys(("GET", "POST"), disabled.connect),
    "config": {"PUT": disabled.config},
    "config/{rest:path}": dict.fromkeys(("GET", "DELETE"), disabled.config),
    "peering/{rest:path}": dict.fromkeys(("GET", "POST", "DELETE"), disabled.peering),
    "peering": {"POST": disabled.peering},
    "peerings": {"GET": disabled.peering},
}


class WholePath(PathConvertor):
    """The rest of a path. Starlette's `path` drops a line break at its end: that is another key."""

    regex = "(?s:.*)"


register_url_convertor("whole_path", WholePath())


def build_app(site: Site) -> ASGIApp:
    """Return Consul's HTTP API in front of an agent."""
    routes = [
        Route(
            f"/v1/{path}".replace(":path}", ":whole_path}"),
            Endpoint(site, handlers, local=path.startswith("agent/")),
            methods=METHODS,
        )
        for path, handlers in ROUTES.items()
    ]
    routes.append(Route("/", RedirectResponse("ui/") if site.ui else _greeting))
    routes += page_routes(enabled=site.ui)
    return Router(routes)


class Router:
    """An ASGI app that passes each request to the first route that matches its path."""

    def __init__(self, routes: list[Route]) -> None:
        self._sections: dict[str, list[Route]] = {}
        for route in routes:
            self._sections.setdefault(_section(route.path), []).append(route)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Respond to a request. After a bug that is status 500, and the server logs the error."""
        if scope["type"] != "http":
            await _without_request(scope, receive, send)
            return
        started = False

        def note_start(message: Message) -> Awaitable[None]:
            nonlocal started
            started = True
            return send(message)

        try:
            await self._find(scope)(scope, receive, note_start)
        except Exception as error:
            if not started:
                text = f"internal error: {type(error).__name__}, see the log"
                await error_response(HttpError(500, text))(scope, receive, send)
            raise

    def _find(self, scope: Scope) -> ASGIApp:
        path = scope["path"].removeprefix(scope.get("root_path", ""))
        for route in self._sections.get(_section(path), ()):
            if match := route.path_regex.match(path):
                scope["path_params"] = match.groupdict()
                return route.handle
        return error_response(HttpError(404, "Invalid URL path: not a recognized endpoint"))


def _section(path: str) -> str:
    """Return the word after `/v1/`; all other paths are in one section."""
    return path.split("/", 3)[2] if path.startswith("/v1/") else ""


async def _without_request(scope: Scope, receive: Receive, send: Send) -> None:
    """Refuse a WebSocket, or confirm the start and the end of the server."""
    if scope["type"] == "websocket":
        await send({"type": "websocket.close"})
        return
    for _ in ("startup", "shutdown"):
        await send({"type": (await receive())["type"] + ".complete"})


async def _greeting(_: Request) -> Response:
    """Return 200 where Consul has its web pages, because health checks use this path."""
    return Response("Consul Agent: UI disabled.", media_type="text/plain")
