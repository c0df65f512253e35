"""Network coordinates, in round trip times: `/v1/coordinate/...`."""

from __future__ import annotations

from catalog.operator import Wan, WanServer
from catalog.parts import Coordinate, Coordinates
from catalog_agent.http.bodies import Fields, read_fields
from catalog_agent.http.endpoint import HttpRequest
from catalog_agent.http.errors import HttpError
from catalog_agent.http.registry import filter_of, options_of, read, respond_list
from catalog_agent.http.responses import Response
from catalog_agent.http.to_json import COORDINATE_FIELDS, Json, coordinate

ORIGIN = (0.0,) * 8
"""The coordinate of a server before the first measurement."""


async def datacenters(call: HttpRequest) -> Response:
    """Return the servers' coordinates in the WAN pool, the nearest data centre first."""
    return call.json(
        [
            {
                "Datacenter": datacenter.name,
                "AreaID": "wan",
                "Coordinates": [_wan_coordinate(server) for server in datacenter.servers],
            }
            for datacenter in await call.catalog.call(Wan.datacenters)
        ]
    )


def _wan_coordinate(server: WanServer) -> Json:
    name = server.member.name.removesuffix(f".{server.member.datacenter}")
    point = server.coordinate
    found = coordinate(Coordinate(name, ORIGIN) if point is None else Coordinate.of(name, point))
    return {"Node": name, "Coord": found["Coord"]}


async def nodes(call: HttpRequest) -> Response:
    """Return the coordinates of all nodes that have one."""
    passes = filter_of(call, COORDINATE_FIELDS)
    reply = await call.catalog.query(options_of(call), Coordinates.find)
    return await respond_list(call, reply, lambda found: map(coordinate, found), passes)


async def node(call: HttpRequest) -> Response:
    """Return the coordinate of one node, in a list."""
    name = call.name("node", missing="Missing node name")
    found, headers = await read(call, Coordinates.find, name)
    if not found:
        raise HttpError(404, "")
    return call.json([coordinate(row) for row in found], headers=headers)


async def update(call: HttpRequest) -> Response:
    """Store the coordinate of a node."""
    fields = await read_fields(call)
    await call.catalog.do(Coordinates.update, (_coordinate(fields),))
    return Response()


def _coordinate(fields: Fields) -> Coordinate:
    place = fields.object("Coord")
    return Coordinate(
        fields.text("Node"),
        place.reals("Vec"),
        error=place.real("Error"),
        adjustment=place.real("Adjustment"),
        height=place.real("Height"),
        segment=fields.text("Segment"),
    )
