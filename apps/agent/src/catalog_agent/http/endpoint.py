"""A handler takes an `HttpRequest`, which also names the agent, and returns a response."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from random import Random
from typing import Any, TypeAlias

from attrs import define, field, frozen

from catalog import Agent, Catalog
from catalog.limits import check_optional_name
from catalog_agent.http.encodings import Encodings
from catalog_agent.http.errors import HttpError
from catalog_agent.http.options import Options, parse_bool, parse_number
from catalog_agent.http.responses import Headers, Receive, Response, Scope, json_response


@frozen
class Site:
    """The agent behind the interface."""

    catalog: Catalog
    name: str
    """The name of the agent and of its node."""
    datacenter: str
    default_policy: str = "allow"
    """The value of `policy` unless `catalog` is an agent whose cluster has access control."""
    random: Random = field(factory=Random)
    ui: bool = False
    """True if the web UI is served."""
    dns_domain: str = "consul"
    dns_address: tuple[str, int] | None = None
    """The host and port of the DNS interface, if there is one."""
    encodings: Encodings = field(factory=Encodings, init=False, eq=False, repr=False)

    @property
    def policy(self) -> str:
        """The cluster's current default policy; every response has it as a header."""
        if isinstance(self.catalog, Agent):
            enforcement = self.catalog.node.access.enforcement.value
            if enforcement.enabled:
                return enforcement.default_policy
        return self.default_policy

    def catalog_for(self, options: Options) -> Catalog:
        """Return the catalog with the token and the data centre of a request."""
        here = self.catalog.with_token(options.token) if options.token else self.catalog
        is_here = not options.datacenter or options.datacenter == self.datacenter
        return here if is_here else here.at(str(options.datacenter))


@define
class HttpRequest:
    """One request, and the agent that received it."""

    site: Site
    scope: Scope
    receive: Receive
    parts: Mapping[str, str]
    """The part of the path that its route has in braces, by name."""
    params: Mapping[str, Sequence[str]]
    options: Options
    catalog: Catalog
    """See `Site.catalog_for`."""

    @property
    def datacenter(self) -> str:
        """Return the data centre that the request is for."""
        return self.options.datacenter or self.site.datacenter

    @property
    def is_here(self) -> bool:
        """Return whether that is the agent's own data centre."""
        return self.datacenter == self.site.datacenter

    def header(self, name: bytes) -> bytes:
        """Return the value of a header, or nothing; its name is in lower case."""
        value: bytes = dict(self.scope["headers"]).get(name, b"")
        return value

    def part(self, name: str, *, missing: str) -> str:
        """Return a part of the path; `missing` is the error for an empty one."""
        text = self.parts[name]
        if not text:
            raise HttpError(400, missing)
        return text

    def name(self, part: str, *, missing: str) -> str:
        """Like `part`, for the name or the ID of something; see `checked_name`."""
        return checked_name(self.part(part, missing=missing))

    def has(self, name: str) -> bool:
        """Return whether the query string has a parameter, with or without a value."""
        return name in self.params

    def text(self, name: str) -> str:
        """Return a parameter of the query string, or an empty text."""
        return self.params[name][-1] if name in self.params else ""

    def texts(self, name: str) -> tuple[str, ...]:
        """Return all values of a parameter that may be repeated."""
        return tuple(self.params.get(name, ()))

    def number(self, name: str) -> int | None:
        """Return a number of the query string; `None`: there is no such parameter.

        Raises:
            ValueError: it is not a number. An empty value is an error as well: in a condition such
                as `?cas=` it means that the client's variable was empty.

        """
        return parse_number(self.text(name), what=name) if self.has(name) else None

    def flag(self, name: str) -> bool:
        """Return whether a parameter is present without a value, or true in Go's spelling."""
        text = self.text(name)
        return parse_bool(text, what=name) if text else name in self.params

    def json(self, value: Any, *, headers: Headers | None = None, status: int = 200) -> Response:
        """Return a value as JSON, pretty-printed if the client requested it."""
        return json_response(value, headers=headers, status=status, pretty=self.options.pretty)


@frozen
class Argument:
    """Has the validator of names, which needs a field."""

    name: str = field(validator=check_optional_name)


def checked_name(text: str) -> str:
    """Return a name or an ID; raise `ValueError` if it is too long, or has control characters."""
    return Argument(text).name


Handler: TypeAlias = Callable[[HttpRequest], Awaitable[Response]]
