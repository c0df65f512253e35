"""A client's knowledge of its cluster.

An asyncio or threaded client has a second core in the trio thread, which renews its locks. Both
cores share these objects. That needs no lock, because each value is replaced atomically.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import TypeAlias

from quorum._core.messages import ClusterId, Members
from quorum.errors import ConfigError, WrongCluster
from quorumkit._net.addresses import Address, address_list, parse_address
from quorumkit._net.cluster_ids import split_id, succeeds

Servers: TypeAlias = Iterable[str] | Callable[[], Iterable[str]]


class KnownCluster:
    """The ID of the cluster, and the addresses that were given or learned from its servers."""

    def __init__(
        self,
        servers: Servers,
        *,
        is_pinned: bool = True,
        prefer: str | None = None,
        passwords: dict[str, bytes] | None = None,
    ) -> None:
        self._resolve_servers = servers if callable(servers) else None
        self.given: dict[Address, str] = (
            {} if callable(servers) else dict(map(_parse_server, servers))
        )
        self._learned_addresses: dict[Address, str] = {}
        if not self.given and self._resolve_servers is None:
            raise ConfigError("a client needs the address of at least one server")
        self.names: dict[Address, str] = self.given
        """The name that each server's certificate must contain, by the server's address."""
        only_server = next(iter(self.given)) if len(self.given) == 1 else None
        self.home: Address | None = _parse_server(prefer)[0] if prefer else only_server
        """The server that the client prefers to the leader, because it is probably near."""
        if prefer and self.given and self.home not in self.given:
            raise ConfigError(f"prefer is {prefer!r}, must be one of the addresses in `servers`")
        self.passwords: dict[str, bytes] = passwords or {}
        """The bytes to send first to a private port, by its `host:port`."""
        self.id: ClusterId = ""
        self.is_pinned = is_pinned
        """False if a cluster that was rebuilt from scratch may replace the known one."""

    def refresh(self) -> str:
        """Ask the user's function for the addresses, if there is one; return what went wrong."""
        if self._resolve_servers is None:
            return ""
        try:
            self.given = dict(map(_parse_server, address_list(self._resolve_servers())))
        except Exception as error:  # noqa: BLE001 - the known addresses may still work
            return f"the function for the servers' addresses has raised {error!r}"
        self.names = self._learned_addresses | self.given
        return "" if self.given else "the function for the servers' addresses has returned none"

    def check(self, members: Members) -> None:
        """Raise `WrongCluster` if these are the members of another cluster.

        A client follows its cluster through a recovery, and never returns to the old servers.
        Unless it is pinned, it also accepts a cluster that was bootstrapped separately.
        """
        ours = self.id
        theirs = members.cluster_id
        if not ours or theirs == ours or succeeds(theirs, ours):
            return
        if self.is_pinned or split_id(theirs)[0] == split_id(ours)[0]:
            raise WrongCluster(f"it is not a member of the cluster with ID {ours}")

    def learn(self, members: Members) -> None:
        """Add the members' addresses to the given ones; see `check` for the error."""
        self.check(members)
        learned = {}
        for name, address in members.addresses:
            with suppress(ValueError):  # a server with a `Link` of its own may have any address
                learned[parse_address(address)] = name
        self._learned_addresses = learned
        self.id = members.cluster_id
        self.names = learned | self.given


class ClusterView:
    """The ID of the cluster that a caller last knew. A recovery or a restore changes that ID.

    A client has one view, and each watch has another, so that each is told of a recovery once.

    Requests fail with `ClusterRecovered` while this differs from the cluster that they would reach.
    The view changes only when a caller takes that error, so a cancellation cannot swallow it.
    """

    def __init__(self) -> None:
        self.cluster_id: ClusterId = ""
        self.is_connected = False
        """True if a server has answered the last attempt of a watch."""

    def pin(self, cluster_id: ClusterId) -> None:
        """Adopt this cluster, unless the caller already knows one."""
        self.cluster_id = self.cluster_id or cluster_id

    def admits(self, cluster_id: ClusterId) -> bool:
        """Return whether a request may be sent to this cluster."""
        self.pin(cluster_id)
        return self.cluster_id == cluster_id

    def report_recovery_again(self) -> None:
        """Make the next request fail too, because the error has not reached the application."""
        self.cluster_id = "an earlier cluster"


def _parse_server(text: str) -> tuple[Address, str]:
    """Return the address in `[name=]host:port`, and the name that the certificate must contain."""
    name, _, rest = text.strip().rpartition("=")
    try:
        address = parse_address(rest)
    except ValueError as error:
        raise ConfigError(f"a server is host:port or name=host:port: {error}") from None
    return address, name or address[0]
