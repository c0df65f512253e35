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

RUN_ID_BYTES: Final = 8
COUNTER_BYTES: Final = 8
UNKNOWN_RUN_ID: Final = bytes(RUN_ID_BYTES)
"""The proof if the sender does not know its recipient yet."""

DATA: Final = b"\0"
CHALLENGE: Final = b"\1"

HEAD_BYTES: Final = 2 * RUN_ID_BYTES + COUNTER_BYTES + 1
OVERHEAD_BYTES: Final = 1 + NONCE_BYTES + HEAD_BYTES + TAG_BYTES
"""Bytes that sealing adds to a datagram."""

WINDOW: Final = 1_024
"""A datagram is refused if this many later ones of its sender have arrived before it."""

RUNS_MAX: Final = 65_536
"""The limit on tracked senders. Beyond it, the process starts a new run and forgets them all."""

SENT_MAX: Final = 512
"""The number of sent datagrams that are kept in case of a challenge."""


@frozen
class OpenedPacket:
    """The result of opening a packet: `data`, or a `packet` to send `to` an address, or none."""

    data: bytes | None = None
    packet: bytes = b""
    to: Address | None = None


@define
class Window:
    """The counters received from one sender: the highest one, and a bit for each one below."""

    highest: int = -1
    bitmap: int = 0

    def accept(self, counter: int) -> bool:
        """Add a counter; return false if it was received before, or is too old to tell."""
        if counter > self.highest:
            shift = min(counter - self.highest, WINDOW)
            self.bitmap = (self.bitmap << shift | 1) & ((1 << WINDOW) - 1)
            self.highest = counter
            return True
        behind = self.highest - counter
        if behind >= WINDOW or self.bitmap >> behind & 1:
            return False
        self.bitmap |= 1 << behind
        return True


class Sealer:
    """Seals and opens the bytes of one agent.

    `nonce` returns 12 bytes that it has never returned before; tests use a seeded generator.
    """

    def __init__(self, keyring: Keyring, cluster: str, *, nonce: Callable[[], bytes]) -> None:
        self._keyring = keyring
        self._cluster = cluster.encode()
        self._nonce = nonce
        self._run_id = nonce()[:RUN_ID_BYTES]
        self._counter = 0
        self._peer_run_ids: dict[Address, bytes] = {}  # the run of the recipient at each address
        self._replay_windows: dict[bytes, Window] = {}  # by the run that sends
        self._resend_buffer: dict[int, tuple[Address, bytes]] = {}  # by counter, the latest last

    # --- datagrams ---

    def seal(self, data: bytes, to: Address) -> bytes:
        """Seal a datagram, and keep it for a while in case of a challenge."""
        packet = self._pack(self._peer_run_ids.get(to, UNKNOWN_RUN_ID), DATA, data)
        self._resend_buffer[self._counter] = to, data
        if len(self._resend_buffer) > SENT_MAX:
            del self._resend_buffer[next(iter(self._resend_buffer))]
        return packet

    def open(self, packet: bytes, source: Address) -> OpenedPacket:
        """Open a datagram.

        Raises `NotAuthentic` if no key of ours fits, and its subclass
        `Replayed` if it is a recording.
        """
        if not packet or packet[0] != VERSION:
            raise NotAuthentic("not sealed")
        nonce = packet[1 : 1 + NONCE_BYTES]
        sealed = packet[1 + NONCE_BYTES :]
        plain = self._keyring.decrypt(nonce, sealed, self._associated_data(b"datagram"))
        if len(plain) < HEAD_BYTES:
            raise NotAuthentic("sealed, but not a datagram")
        run_id = plain[:RUN_ID_BYTES]
        recipient_run_id = plain[RUN_ID_BYTES : 2 * RUN_ID_BYTES]
        counter = plain[2 * RUN_ID_BYTES : HEAD_BYTES - 1]
        kind = plain[HEAD_BYTES - 1 : HEAD_BYTES]
        body = plain[HEAD_BYTES:]
        if (
            recipient_run_id == self._run_id
            and run_id not in self._replay_windows
            and len(self._replay_windows) >= RUNS_MAX
        ):
            self._rotate_run_id()
        if recipient_run_id != self._run_id:
            if kind != DATA:
                raise Replayed("a challenge to another process")
            return OpenedPacket(None, self._pack(run_id, CHALLENGE, counter), source)
        self._check_replay(run_id, int.from_bytes(counter, "big"))
        if kind == DATA:
            self._remember_run_id(source, run_id)
            return OpenedPacket(body)
        return self._answer_challenge(run_id, body)

    def _answer_challenge(self, run_id: bytes, counter: bytes) -> OpenedPacket:
        """Send the datagram that was challenged again, with the proof."""
        to, data = self._resend_buffer.pop(int.from_bytes(counter, "big"), (None, b""))
        if to is None:
            return OpenedPacket()
        self._remember_run_id(to, run_id)
        return OpenedPacket(None, self.seal(data, to), to)

    def _remember_run_id(self, address: Address, run_id: bytes) -> None:
        if self._peer_run_ids.get(address) != run_id:
            self._peer_run_ids.pop(address, None)
            self._peer_run_ids[address] = run_id
            if len(self._peer_run_ids) > RUNS_MAX:
                del self._peer_run_ids[next(iter(self._peer_run_ids))]

    def _rotate_run_id(self) -> None:
        """Forget all senders.

        If only one were forgotten, its recorded datagrams would be accepted again. With a new run,
        none of the recorded ones is accepted, and each sender is challenged once.
        """
        self._replay_windows.clear()
        self._run_id = self._nonce()[:RUN_ID_BYTES]

    def _check_replay(self, run_id: bytes, counter: int) -> None:
        """Accept each counter of a sender once."""
        window = self._replay_windows.get(run_id)
        if window is None:
            window = self._replay_windows[run_id] = Window()
        if not window.accept(counter):
            raise Replayed(f"datagram {counter} came before, or {WINDOW} others overtook it")

    def _pack(self, recipient_run_id: bytes, kind: bytes, body: bytes) -> bytes:
        self._counter += 1
        counter = self._counter.to_bytes(COUNTER_BYTES, "big")
        plain = b"".join((self._run_id, recipient_run_id, counter, kind, body))
        nonce = self._nonce()
        sealed = self._keyring.encrypt(nonce, plain, self._associated_data(b"datagram"))
        return b"".join((bytes((VERSION,)), nonce, sealed))

    # --- frames on streams ---

    def new_challenge(self) -> bytes:
        """Return 12 bytes to which the request on a stream must be bound."""
        return self._nonce()

    def seal_frame(self, body: bytes, *, purpose: bytes, binding: bytes) -> bytes:
        """Seal a frame; `binding` are the bytes of this stream to which it is bound."""
        nonce = self._nonce()
        return nonce + self._keyring.encrypt(nonce, body, self._associated_data(purpose, binding))

    def open_frame(self, sealed: bytes, *, purpose: bytes, binding: bytes) -> bytes:
        """Open a frame, or raise `NotAuthentic`."""
        nonce = sealed[:NONCE_BYTES]
        rest = memoryview(sealed)[NONCE_BYTES:]
        return self._keyring.decrypt(nonce, rest, self._associated_data(purpose, binding))

    def _associated_data(self, purpose: bytes, binding: bytes = b"") -> bytes:
        """Return the associated data: the purpose and the cluster; no two of them are equal."""
        return b"\0".join((b"rumor 2", purpose, self._cluster, binding))
