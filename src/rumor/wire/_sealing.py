"""Sealing: encryption, authentication and replay protection of datagrams and streams.

All holders of a key are trusted. Bytes that were not sealed with one of the keys are dropped before
they are interpreted. A sealed datagram::

    02 nonce(12) AES-GCM[ run(8) proof(8) counter(8) kind(1) body ] tag(16)

Encryption alone does not prevent replays. Synchronized clocks would, but they are not needed: each
process draws a random *run* number when it starts. A datagram contains the run of its sender, and
as a *proof* the run of its recipient:

- A datagram is accepted if its proof is the recipient's run and its counter is new for this sender.
- If the counter was received before, or is more than :data:`WINDOW` behind, the datagram is a
  replay and is refused.
- If the proof is another run or none, the sender does not know the recipient yet, or knew it
  before a restart. The datagram is not accepted, and the recipient answers with a
  *challenge*, which contains its run and repeats the counter.

A challenge is itself sealed and has the sender's run as its proof, so it can neither be forged nor
replayed. The sender then sends the datagram again, with the right proof. So the first datagram
between two processes costs one extra round trip, and later ones cost nothing extra.

A recorded datagram is accepted at most once, only by the process to which it was sent, and never if
it arrived before. An attacker can still delay, drop and reorder datagrams, as any network does.

Streams are sealed with a challenge of their own; see :mod:`rumor._trio.streams`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from attrs import define, frozen

from rumor._core.messages import Address
from rumor._errors import NotAuthentic, Replayed
from rumor._keyring import NONCE_BYTES, TAG_BYTES, Keyring

VERSION: Final = 2
"""The first byte of a sealed datagram."""

RUN_BYTES: Final = 8
COUNTER_BYTES: Final = 8
NOBODY: Final = bytes(RUN_BYTES)
"""The proof if the sender does not know its recipient yet."""

DATA: Final = b"\0"
CHALLENGE: Final = b"\1"

HEAD_BYTES: Final = 2 * RUN_BYTES + COUNTER_BYTES + 1
OVERHEAD_BYTES: Final = 1 + NONCE_BYTES + HEAD_BYTES + TAG_BYTES
"""Bytes that sealing adds to a datagram."""

FRAME_OVERHEAD_BYTES: Final = NONCE_BYTES + TAG_BYTES
"""Bytes that sealing adds to a frame on a stream."""

WINDOW: Final = 1_024
"""A datagram is refused if this many later ones of its sender have arrived before it."""

RUNS_MAX: Final = 65_536
"""Senders that are remembered. With more, the process begins a new run and forgets all of them."""

SENT_MAX: Final = 512
"""Datagrams that are kept in case of a challenge."""


@frozen
class Opened:
    """The result of opening a packet: `data`, or a `packet` to send `to` an address, or none."""

    data: bytes | None = None
    packet: bytes = b""
    to: Address | None = None


@define
class Window:
    """The counters received from one sender: the highest one, and a bit for each one below."""

    top: int = -1
    seen: int = 0

    def accept(self, counter: int) -> bool:
        """Add a counter; return false if it was received before, or is too old to tell."""
        if counter > self.top:
            shift = min(counter - self.top, WINDOW)
            self.seen = (self.seen << shift | 1) & ((1 << WINDOW) - 1)
            self.top = counter
            return True
        behind = self.top - counter
        if behind >= WINDOW or self.seen >> behind & 1:
            return False
        self.seen |= 1 << behind
        return True


class Sealer:
    """Seals and opens the bytes of one agent.

    `nonce` returns 12 bytes that it has never returned before; tests use a seeded generator.
    """

    def __init__(self, keyring: Keyring, cluster: str, *, nonce: Callable[[], bytes]) -> None:
        self._keyring = keyring
        self._cluster = cluster.encode()
        self._nonce = nonce
        self._run = nonce()[:RUN_BYTES]
        self._counter = 0
        self._runs: dict[Address, bytes] = {}  # the run of the recipient at each address
        self._windows: dict[bytes, Window] = {}  # by the run that sends
        self._sent: dict[int, tuple[Address, bytes]] = {}  # by counter, the latest last

    # --- datagrams ---

    def seal(self, data: bytes, to: Address) -> bytes:
        """Seal a datagram, and keep it for a while in case of a challenge."""
        packet = self._pack(self._runs.get(to, NOBODY), DATA, data)
        self._sent[self._counter] = to, data
        if len(self._sent) > SENT_MAX:
            del self._sent[next(iter(self._sent))]
        return packet

    def open(self, packet: bytes, source: Address) -> Opened:
        """Open a datagram.

        Raises :class:`~rumor.NotAuthentic` if no key of ours fits, and its subclass
        :class:`~rumor.Replayed` if it is a recording.
        """
        if not packet or packet[0] != VERSION:
            raise NotAuthentic("not sealed")
        nonce, sealed = packet[1 : 1 + NONCE_BYTES], packet[1 + NONCE_BYTES :]
        plain = self._keyring.decrypt(nonce, sealed, self._label(b"datagram"))
        if len(plain) < HEAD_BYTES:
            raise NotAuthentic("sealed, but not a datagram")
        run, proof = plain[:RUN_BYTES], plain[RUN_BYTES : 2 * RUN_BYTES]
        counter = plain[2 * RUN_BYTES : HEAD_BYTES - 1]
        kind, body = plain[HEAD_BYTES - 1 : HEAD_BYTES], plain[HEAD_BYTES:]
        if proof == self._run and run not in self._windows and len(self._windows) >= RUNS_MAX:
            self._begin_new_run()
        if proof != self._run:
            if kind != DATA:
                raise Replayed("a challenge to another process")
            return Opened(None, self._pack(run, CHALLENGE, counter), source)
        self._note(run, int.from_bytes(counter, "big"))
        if kind == DATA:
            self._introduce(source, run)
            return Opened(body)
        return self._answer_challenge(run, body)

    def _answer_challenge(self, run: bytes, counter: bytes) -> Opened:
        """Send the datagram that was challenged again, with the proof."""
        to, data = self._sent.pop(int.from_bytes(counter, "big"), (None, b""))
        if to is None:
            return Opened()
        self._introduce(to, run)
        return Opened(None, self.seal(data, to), to)

    def _introduce(self, address: Address, run: bytes) -> None:
        if self._runs.get(address) != run:
            self._runs.pop(address, None)
            self._runs[address] = run
            if len(self._runs) > RUNS_MAX:
                del self._runs[next(iter(self._runs))]

    def _begin_new_run(self) -> None:
        """Forget all senders.

        If only one were forgotten, its recorded datagrams would be accepted again. With a new run,
        none of the recorded ones is accepted, and each sender is challenged once.
        """
        self._windows.clear()
        self._run = self._nonce()[:RUN_BYTES]

    def _note(self, run: bytes, counter: int) -> None:
        """Accept each counter of a sender once."""
        window = self._windows.get(run)
        if window is None:
            window = self._windows[run] = Window()
        if not window.accept(counter):
            raise Replayed(f"datagram {counter} came before, or {WINDOW} others overtook it")

    def _pack(self, proof: bytes, kind: bytes, body: bytes) -> bytes:
        self._counter += 1
        counter = self._counter.to_bytes(COUNTER_BYTES, "big")
        plain = b"".join((self._run, proof, counter, kind, body))
        nonce = self._nonce()
        sealed = self._keyring.encrypt(nonce, plain, self._label(b"datagram"))
        return b"".join((bytes((VERSION,)), nonce, sealed))

    # --- frames on streams ---

    def new_challenge(self) -> bytes:
        """Return 12 bytes to which the request on a stream must be bound."""
        return self._nonce()

    def seal_frame(self, body: bytes, *, purpose: bytes, bound: bytes) -> bytes:
        """Seal a frame; `bound` are the bytes of this stream to which it is bound."""
        nonce = self._nonce()
        return nonce + self._keyring.encrypt(nonce, body, self._label(purpose, bound))

    def open_frame(self, sealed: bytes, *, purpose: bytes, bound: bytes) -> bytes:
        """Open a frame, or raise :class:`~rumor.NotAuthentic`."""
        nonce, rest = sealed[:NONCE_BYTES], sealed[NONCE_BYTES:]
        return self._keyring.decrypt(nonce, rest, self._label(purpose, bound))

    def _label(self, purpose: bytes, bound: bytes = b"") -> bytes:
        """Return the associated data: the purpose and the cluster; no two of them are equal."""
        return b"\0".join((b"rumor 2", purpose, self._cluster, bound))
