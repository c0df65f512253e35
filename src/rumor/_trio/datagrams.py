"""The datagrams of an agent: framed and sealed on the way out, opened and decoded on the way in.

Datagrams that cannot be opened or decoded are dropped and counted.
"""

from __future__ import annotations

import logging
import os
from typing import Any

import trio
from attrs import field, frozen

from quorumkit._event_log import log_event
from quorumkit._net.addresses import format_address
from rumor._core.effects import Send
from rumor._core.events import Received
from rumor._core.messages import Address, Name
from rumor._errors import ForeignCluster, NotAuthentic, ProtocolError, Replayed
from rumor._keyring import NONCE_BYTES, Keyring
from rumor._trio.ports import Port, SocketPort
from rumor._trio.statistics import Traffic
from rumor.wire._codec import Wire
from rumor.wire._sealing import Sealer

log = logging.getLogger("rumor")

MISMATCH_SECONDS = 60.0
"""The shortest time between two warnings about the key of one host."""
MISMATCHES_MAX = 16
"""The maximum number of hosts that are warned about per `MISMATCH_SECONDS`."""


@frozen
class DatagramTransport:
    """Sends and receives the datagrams of one agent; without a sealer they are sent in clear."""

    name: Name
    port: Port
    wire: Wire
    sealer: Sealer | None
    traffic: Traffic
    _warned_at: dict[str, float] = field(factory=dict, init=False)
    """When each host was reported by `warn_key_mismatch`."""
    _send_errors: set[str] = field(factory=set, init=False)
    """The errors that were reported by `_warn_unsent`: at most one for each error number."""

    def send(self, effect: Send) -> None:
        """Send a datagram. If the system does not take it, it is lost, as on any link."""
        data = self.wire.pack(effect.recipient, effect.data, effect.gossip)
        if self.sealer is not None:
            data = self.sealer.seal(data, effect.to)
        self._send(data, effect.to)

    def receive(self, count_max: int, *, drain: bool = True) -> list[Received]:
        """Return the datagrams that have arrived, at most `count_max`.

        Unless `drain` is true, stop after the first datagram if it has no gossip items:
        an idle agent has no second datagram waiting, and checking costs a system call.
        """
        received: list[Received] = []
        for _ in range(count_max):
            try:
                data, source = self.port.receive_nowait()
            except trio.WouldBlock:
                break
            self.traffic.datagrams_received += 1
            try:
                plain = data if self.sealer is None else self._decrypt(self.sealer, data, source)
                if plain is not None:
                    received.append(Received(source, *self.wire.unpack(plain)))
                    if not drain and not received[0].items:
                        break
            except ProtocolError as error:
                self._drop(source, error)
        return received

    def warn_key_mismatch(self, host: str) -> None:
        """Log that no key decrypts a host's message, unless that was logged recently."""
        now = trio.current_time()
        warned = self._warned_at
        for old in [peer for peer, since in warned.items() if now - since >= MISMATCH_SECONDS]:
            del warned[old]
        if host not in warned and len(warned) < MISMATCHES_MAX:
            warned[host] = now
            text = "%(agent)s: cannot decrypt gossip from %(peer)s: its key or cluster name differs"
            log_event(log, logging.WARNING, "key_mismatch", text, agent=self.name, peer=host)

    def _decrypt(self, sealer: Sealer, data: bytes, source: Address) -> bytes | None:
        opened = sealer.open(data, source)
        if opened.to is not None:
            self.traffic.datagrams_challenged += 1
            self._send(opened.packet, opened.to)
        return opened.data

    def _send(self, data: bytes, to: Address) -> None:
        if self.port.send_nowait(data, to):
            self.traffic.datagrams_sent += 1
            self.traffic.bytes_sent += len(data)
        else:
            self.traffic.datagrams_unsent += 1
            self._warn_unsent(to)

    def _warn_unsent(self, to: Address) -> None:
        port = self.port
        error = port.send_error if isinstance(port, SocketPort) else "the transport refused it"
        if error not in self._send_errors:
            self._send_errors.add(error)
            text = (
                "%(agent)s: cannot send a datagram to %(peer)s: %(error)s. Check `bind`, routes "
                "and firewalls. Further errors of this kind only count in `datagrams_unsent`"
            )
            log_event(
                log,
                logging.WARNING,
                "datagram_unsent",
                text,
                agent=self.name,
                peer=format_address(to),
                error=error,
            )

    def _drop(self, source: Address, error: ProtocolError) -> None:
        match error:
            case Replayed():
                self.traffic.datagrams_replayed += 1
            case NotAuthentic():
                self.traffic.datagrams_unauthentic += 1
                self.warn_key_mismatch(source[0])
            case ForeignCluster():
                self.traffic.datagrams_foreign += 1
            case _:
                self.traffic.datagrams_malformed += 1
        text = "%(agent)s: datagram from %(peer)s dropped: %(error)s"
        fields: dict[str, Any] = {
            "agent": self.name,
            "peer": format_address(source),
            "error": str(error),
        }
        log_event(log, logging.DEBUG, "datagram_dropped", text, **fields)


def sealer_of(name: Name, keyring: Keyring | None, cluster: str) -> Sealer | None:
    """Return a sealer with these keys; log a warning if there are none."""
    if keyring is None:
        text = "%(agent)s: no keys: gossip is neither encrypted nor authenticated"
        log_event(log, logging.WARNING, "unsealed", text, agent=name)
        return None
    return Sealer(keyring, cluster, nonce=lambda: os.urandom(NONCE_BYTES))
