"""The DNS server on UDP and TCP, with a named limit for everything.

The caches only save parsing and encoding. Each response comes from a read of the catalog that began
after its query had arrived, so permissions, read modes and errors are the same as without them.
Identical queued datagrams from one client share that read.

Under overload the server drops UDP queries, which clients retry, and closes new TCP connections.
Queries for other domains are forwarded to the recursors, if there are any.
"""

from __future__ import annotations

import logging
import time
from contextlib import nullcontext
from random import Random
from typing import Final

import dns.asyncquery
import dns.exception
import dns.flags
import dns.message
import dns.name
import trio
from attrs import evolve, frozen
from dns.rcode import Rcode
from dns.rdatatype import RdataType

from catalog import Catalog, QuorumError, StartError, Unavailable
from catalog.lowlevel import CALLER_ADDRESS, parse_address, take_turn
from catalog_agent.dns.cache import Cache
from catalog_agent.dns.datagrams import DatagramSocket, Query
from catalog_agent.dns.names import (
    Apex,
    ForeignName,
    Meaning,
    QueryName,
    ReverseName,
    ServiceName,
    parse_name,
)
from catalog_agent.dns.records import Encoded, Message, Record, encode
from catalog_agent.dns.replies import (
    TCP_BYTES_MAX,
    UDP_BYTES_MAX,
    Rejected,
    read_query,
    records_of,
    refusal_of,
    response,
    size_max_of,
)
from catalog_agent.dns.resolve import Found, Resolver
from catalog_agent.dns.settings import DnsSettings
from catalog_agent.dns.upstreams import Dropped, Upstreams
from catalog_agent.dns.watchdog import Watchdog
from catalog_agent.dns.zone import Zone
from quorumkit import Address, format_address, open_tcp_listeners, plain_host

log = logging.getLogger("catalog")

QUERIES_MAX: Final = 256
"""Lookups by UDP at a time, plus one for each lookup in `Upstreams`; another query is dropped."""
DATAGRAMS_MAX: Final = 64
"""Datagrams that are received in one step; then Raft and gossip get their turn."""
CACHE_BYTES_MAX: Final = 8 * 1024 * 1024
"""Memory for parsed questions, and as much again for encoded responses."""
ENTRY_BYTES: Final = 2048
"""The memory of an entry in these caches, in addition to that which depends on its size."""
PARSED_FACTOR: Final = 64
"""The memory of a parsed query for each of its bytes, if it consists of tiny labels or options."""
CONNECTIONS_MAX: Final = 128
"""Connections by TCP at a time, plus one for each lookup in `Upstreams`; another one is closed."""
IDLE_SECONDS: Final = 10.0
"""Time in which a connection must send a query, or read its response (RFC 7766, section 6.2.3)."""
QUERY_BYTES_MAX: Final = 4096
"""Size of a query; real ones are much smaller."""
LOCAL_SECONDS_MAX: Final = 1.0
"""Time for a response from this data centre. Resolvers repeat a query after about a second, and
must have the error by then."""
REMOTE_SECONDS_MAX: Final = 4.0
"""Time for a response that may come from another data centre."""
ALIASES_MAX: Final = 3
"""The longest chain of CNAME records that is followed, as in Consul."""
PORT_ATTEMPTS_MAX: Final = 32
"""Attempts to find a port that is free for UDP and TCP."""


@frozen
class Question:
    """A query, and what it asks for."""

    query: dns.message.Message
    meaning: Meaning
    datacenter: str
    """The data centre in the name; empty: the agent's own."""
    kind: RdataType
    zone: Zone
    refusal: Rcode | None
    """See `refusal_of`."""


class DnsServer:
    """Responds to queries; see `serve_dns`."""

    def __init__(
        self, catalog: Catalog, *, datacenter: str, settings: DnsSettings, random: Random
    ) -> None:
        texts = [domain for domain in (settings.domain, settings.alt_domain) if domain]
        self._watchdog = Watchdog(catalog)
        self._datacenter = datacenter
        self._zones = {
            domain: Zone(domain, datacenter, settings.node_ttl, settings.service_ttl)
            for domain in (dns.name.from_text(text) for text in texts)
        }
        self._resolvers = {
            domain: Resolver(catalog, zone, settings, random=random)
            for domain, zone in self._zones.items()
        }
        self._domains = tuple(_labels(domain, lower=True) for domain in self._zones)
        self._settings = settings
        self._random = random
        self._question_cache: Cache[bytes, Question] = Cache(CACHE_BYTES_MAX)
        """By the message without its ID."""
        self._response_cache: Cache[tuple[bytes, str, int | None, bytes], Encoded] = Cache(
            CACHE_BYTES_MAX
        )
        """By the arguments of `_answer`, and the digest of the records."""
        self._upstreams = Upstreams()
        self._udp_lookups = 0
        self._connections = 0

    async def respond(
        self, data: bytes, *, size_max: int | None = None, client: str = ""
    ) -> bytes | None:
        """Return the response to a message; `None`: it must not get one.

        Args:
            data: the message.
            size_max: the maximum response size; `None` means the datagram limit.
            client: the address of the client.

        """
        try:
            encoded = await self._answer(data[2:], client, size_max)
        except Dropped:
            return None
        return None if encoded is None else encoded.to_wire(data[:2])

    async def _answer(self, body: bytes, client: str, size_max: int | None) -> Encoded | None:
        """Return the response to a message without its ID; see `respond`."""
        question = self._question_cache.get(body)
        if question is None:
            try:
                query = read_query(bytes(2) + body)
            except Rejected as rejected:
                return Encoded(rejected.response[2:])
            if query is None:
                return None
            question = self._question(query)
            self._question_cache.add(body, question, size=ENTRY_BYTES + PARSED_FACTOR * len(body))
        CALLER_ADDRESS.set(client)
        found = await self._look_up(question, client)
        await take_turn()  # many lookups may end at once
        key = (body, client, size_max, found.digest if isinstance(found, Found) else b"")
        if (encoded := self._response_cache.get(key)) is not None:
            return encoded
        plain = found if isinstance(found, Found) and _is_plain(question, found) else None
        encoded = encode(
            await self._response(question, found, client),
            size_max=size_max_of(question.query) if size_max is None else size_max,
            truncate=self._settings.truncate,
            shuffle=self._random if plain and plain.ranks else None,
        )
        if plain:
            self._response_cache.add(key, encoded, size=ENTRY_BYTES + len(body) + encoded.size)
        return encoded

    def _question(self, query: dns.message.Message) -> Question:
        name = query.question[0].name
        kind = RdataType(query.question[0].rdtype)
        meaning, datacenter = parse_name(_labels(name), domains=self._domains)
        domain = next((zone for zone in self._zones if name.is_subdomain(zone)), None)
        zone = self._zones[domain or next(iter(self._zones))]
        return Question(query, meaning, datacenter, kind, zone, refusal_of(query))

    async def _look_up(self, question: Question, client: str) -> Found | Rcode | None:
        """Return the records of a name, or the code of an error; `None`: the catalog has none."""
        if question.refusal is not None or isinstance(question.meaning, ForeignName):
            return question.refusal
        try:
            return await self._find(question, client)
        except QuorumError as error:
            name = question.query.question[0].name
            log.info("dns: no response for %s: %s", name, error)
            return Rcode.SERVFAIL
        except (ValueError, TypeError):
            return None  # the registry cannot have such a name

    async def _response(
        self, question: Question, found: Found | Rcode | None, client: str, *, aliases: int = 0
    ) -> Message:
        """Return the response for a result of `_look_up`; `aliases` led to this question."""
        query = question.query
        meaning = question.meaning
        kind = question.kind
        recursion = bool(self._settings.recursors)
        if isinstance(found, Rcode):
            return response(query, code=found, recursion=recursion)
        if isinstance(meaning, ForeignName) or (
            found is None and isinstance(meaning, ReverseName) and recursion
        ):
            with self._upstreams.waiting_for(self._settings.recursors):
                return await self._forward(query)
        name = query.question[0].name
        start = question.zone.start(serial=int(time.time()))
        own = name.canonicalize().to_wire()
        assert own is not None, "without a file the name is returned"
        selection = () if found is None else found.selection(client)
        records = [record for record in selection if not _is_cname_loop(record, own)]
        if isinstance(meaning, Apex) and kind in (RdataType.SOA, RdataType.ANY):
            records.insert(0, evolve(start, owner=b""))
        alias = records[0] if records and records[0].kind == RdataType.CNAME else None
        if alias is not None and kind in (RdataType.A, RdataType.AAAA) and aliases < ALIASES_MAX:
            resolved = await self._resolve_cname(alias, kind, client, aliases + 1)
            records += [record for record in resolved if record.owner.lower() != own]
        return response(
            query,
            records,
            code=Rcode.NXDOMAIN if found is None else Rcode.NOERROR,
            authority=() if records else (start,),
            authoritative=True,
            recursion=recursion,
        )

    async def _find(self, question: Question, client: str) -> Found | None:
        """Find records, and give up as soon as no server can answer."""
        meaning = question.meaning
        datacenter = question.datacenter
        remote = datacenter.lower() not in ("", self._datacenter.lower())
        # A prepared query may fail over to another data centre, so each counts as an upstream.
        upstream = datacenter.lower() if remote else isinstance(meaning, QueryName) and meaning
        service = meaning.name.lower() if isinstance(meaning, ServiceName) and not remote else None
        with (
            self._upstreams.waiting_for(upstream) if upstream else nullcontext(),
            trio.move_on_after(REMOTE_SECONDS_MAX if upstream else LOCAL_SECONDS_MAX) as scope,
        ):
            self._watchdog.add(scope, service)
            try:
                resolver = await self._resolvers[question.zone.domain].at(datacenter)
                if resolver is None:
                    return None
                return await resolver.find(meaning, question.kind, client=client)
            finally:
                self._watchdog.remove(scope)
        raise Unavailable("no server is alive, or the servers are too slow")

    async def _resolve_cname(
        self, alias: Record, kind: RdataType, client: str, aliases: int
    ) -> list[Record]:
        """Return the records of an alias' target: most clients do not look it up themselves."""
        target, _ = dns.name.from_wire(alias.data, 0)
        question = self._question(dns.message.make_query(target, kind))
        found = await self._look_up(question, client)
        message = await self._response(question, found, client, aliases=aliases)
        return [evolve(record, owner=record.owner or alias.data) for record in message.answer]

    async def _forward(self, query: dns.message.Message) -> Message:
        """Pass a query on to the recursors, one after the other."""
        if not self._settings.recursors:
            return response(query, code=Rcode.REFUSED)
        forwarded = dns.message.make_query(
            query.question[0].name,
            query.question[0].rdtype,
            use_edns=0,
            payload=UDP_BYTES_MAX,
            want_dnssec=bool(query.ednsflags & dns.flags.DO),
        )
        for text in self._settings.recursors:
            host, port = parse_address(text)
            try:
                found, _ = await dns.asyncquery.udp_with_fallback(
                    forwarded, host, timeout=self._settings.recursor_timeout, port=port
                )
            except (dns.exception.DNSException, OSError, EOFError, ValueError) as error:
                log.info("dns: recursor %s: %s", text, error)
                continue
            return response(
                query,
                records_of(found.answer),
                code=found.rcode(),
                authority=records_of(found.authority),
                recursion=True,
            )
        return response(query, code=Rcode.SERVFAIL, recursion=True)

    # UDP.

    async def serve_datagrams(self, datagrams: DatagramSocket) -> None:
        """Respond to datagrams, until cancelled."""
        async with trio.open_nursery() as nursery:
            while True:
                await datagrams.wait()
                for (body, host), queries in self._receive(datagrams).items():
                    nursery.start_soon(self._respond_datagrams, datagrams, body, host, queries)
                    await trio.lowlevel.checkpoint()  # one new lookup for each turn of the others

    def _receive(self, datagrams: DatagramSocket) -> dict[tuple[bytes, str], list[Query]]:
        """Return waiting datagrams, by their content without the ID and by the client's host."""
        groups: dict[tuple[bytes, str], list[Query]] = {}
        for _ in range(DATAGRAMS_MAX):
            try:
                query = datagrams.receive(QUERY_BYTES_MAX)
            except BlockingIOError:
                break
            except OSError as error:  # an ICMP message for an earlier response
                log.debug("dns: %s", error)
                continue
            key = query.data[2:], query.sender[0]
            if key in groups:  # it shares that lookup, so only its ID is kept
                groups[key].append(query._replace(data=query.data[:2]))
            elif self._udp_lookups - self._upstreams.lookup_count < QUERIES_MAX:
                self._udp_lookups += 1
                groups[key] = [query]
        return groups

    async def _respond_datagrams(
        self, datagrams: DatagramSocket, body: bytes, host: str, queries: list[Query]
    ) -> None:
        try:
            encoded = await self._answer(body, plain_host(host), None)
            if encoded is None:
                return
            for query in queries:
                try:
                    datagrams.respond(query, encoded.to_wire(query.data[:2]))
                except OSError as error:
                    log.debug("dns: cannot respond to %s: %s", query.sender, error)
        except Dropped:
            pass
        except Exception:  # one query must not end the server
            log.exception("dns: a query failed because of a bug")
        finally:
            self._udp_lookups -= 1

    # TCP.

    async def serve_connection(self, stream: trio.SocketStream) -> None:
        """Respond to the queries of one connection, one after the other (RFC 1035, 4.2.2)."""
        self._connections += 1
        try:
            while self._connections - self._upstreams.lookup_count <= CONNECTIONS_MAX:
                if not await self._respond_next(stream):
                    break
        except (trio.BrokenResourceError, trio.ClosedResourceError, trio.TooSlowError, OSError):
            pass  # disconnected, or too slow
        except Exception:
            log.exception("dns: a connection failed because of a bug")
        finally:
            self._connections -= 1
            await trio.aclose_forcefully(stream)

    async def _respond_next(self, stream: trio.SocketStream) -> bool:
        """Respond to one query; return whether another one may follow."""
        with trio.fail_after(IDLE_SECONDS):
            head = await _read(stream, 2)
            data = await _read(stream, min(int.from_bytes(head), QUERY_BYTES_MAX))
        if not data or len(data) < int.from_bytes(head):
            return False
        client = plain_host(stream.socket.getpeername()[0])
        found = await self.respond(data, size_max=TCP_BYTES_MAX, client=client)
        if found is None:
            return False
        with trio.fail_after(IDLE_SECONDS):
            await stream.send_all(len(found).to_bytes(2) + found)
        return True


def _is_plain(question: Question, found: Found) -> bool:
    """Return whether the response has only these records: no SOA record, no target of an alias."""
    if not found.records or isinstance(question.meaning, Apex):
        return False
    return found.records[0].kind != RdataType.CNAME


def _is_cname_loop(record: Record, owner: bytes) -> bool:
    """Return whether a record is an alias of its own name, which is `owner` in lower case."""
    return record.kind == RdataType.CNAME and record.data.lower() == owner


async def _read(stream: trio.SocketStream, size: int) -> bytes:
    """Return this number of bytes, or fewer at the end of the stream."""
    data = bytearray()
    while len(data) < size:
        part = await stream.receive_some(size - len(data))
        if not part:
            break
        data += part
    return bytes(data)


def _labels(name: dns.name.Name, *, lower: bool = False) -> tuple[str, ...]:
    labels = tuple(label.decode("utf-8", "replace") for label in name.labels if label)
    return tuple(label.lower() for label in labels) if lower else labels


async def serve_dns(
    catalog: Catalog,
    bind: str,
    *,
    datacenter: str,
    settings: DnsSettings | None = None,
    random: Random | None = None,
    task_status: trio.TaskStatus[Address] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Respond to DNS queries until cancelled.

    Args:
        catalog: the agent, or a client of one.
        bind: `host:port` for UDP and TCP. `[::]` includes IPv4, if the system allows that.
        datacenter: the agent's own.
        settings: see `DnsSettings`.
        random: shuffles answers.
        task_status: is started with the host and the port.

    Raises:
        StartError: the address cannot be listened on.

    """
    server = DnsServer(
        catalog,
        datacenter=datacenter,
        settings=settings or DnsSettings(),
        random=random or Random(),
    )
    datagrams, listeners = await _listen(parse_address(bind, what="dns"))
    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(server.serve_datagrams, datagrams)
            nursery.start_soon(trio.serve_listeners, server.serve_connection, listeners)
            host, port, *_ = listeners[0].socket.getsockname()
            log.info("dns listens on %s, UDP and TCP", format_address((host, port)))
            task_status.started((host, port))
    finally:
        datagrams.close()


async def _listen(address: Address) -> tuple[DatagramSocket, list[trio.SocketListener]]:
    """Return sockets with the same port for UDP and TCP; port 0: any port that is free for both."""
    host, port = address
    for _ in range(PORT_ATTEMPTS_MAX if port == 0 else 1):
        try:
            datagrams = await DatagramSocket.open(address)
        except OSError as error:
            failure = error
            continue
        try:
            return datagrams, await open_tcp_listeners((host, datagrams.port))
        except OSError as error:
            datagrams.close()
            failure = error
    raise StartError(f"dns cannot listen on {format_address(address)}: {failure}") from failure
