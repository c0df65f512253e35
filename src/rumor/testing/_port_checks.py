"""Checks that each implementation of `Port` must pass.

Run them for your own transport like this::

    @pytest.mark.parametrize("check", PORT_CHECKS, ids=lambda check: check.__name__)
    async def test_my_ports(check) -> None:
        await check(MyNetwork().open_port)

The checks ask for ports at ``("127.0.0.1", 0)``, and use whatever `Port.address` they get.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress

import trio

from rumor._config import Config
from rumor._core.messages import Address
from rumor._trio.opening import closing_port, open_agent
from rumor._trio.ports import OpenPort, Port

TIMEOUT_SECONDS = 30.0
"""Seconds after which an expected event counts as missing."""

RETRY_SECONDS = 0.1
ANY_ADDRESS: Address = ("127.0.0.1", 0)


@contextmanager
def _expecting(expectation: str) -> Iterator[None]:
    with trio.move_on_after(TIMEOUT_SECONDS) as scope:
        yield
    if scope.cancelled_caught:
        raise AssertionError(f"waited {TIMEOUT_SECONDS:g} s in vain for {expectation}")


@asynccontextmanager
async def _two_ports(open_port: OpenPort) -> AsyncIterator[tuple[Port, Port]]:
    async with (
        closing_port(await open_port(ANY_ADDRESS, listener=None)) as ann,
        closing_port(await open_port(ANY_ADDRESS, listener=None)) as bob,
    ):
        yield ann, bob


async def carries_datagrams(open_port: OpenPort) -> None:
    """A datagram of the full size arrives unchanged, with the address of its sender."""
    data = bytes(number % 256 for number in range(Config().datagram_bytes_max))
    async with _two_ports(open_port) as (ann, bob):
        with suppress(trio.WouldBlock):
            bob.receive_nowait()
            raise AssertionError("without a datagram, `receive_nowait` must raise `WouldBlock`")
        arrived = None
        with _expecting(f"a datagram of {len(data)} bytes"):
            while arrived is None:
                ann.send_nowait(data, bob.address)
                with trio.move_on_after(RETRY_SECONDS), suppress(trio.WouldBlock):
                    await bob.wait_readable()
                    arrived = bob.receive_nowait()
        assert arrived == (data, ann.address), "a datagram or its source was changed"


async def carries_streams(open_port: OpenPort) -> None:
    """A stream carries a large list of members each way, and its other end sees it close."""
    data = bytes(range(251)) * 2000
    async with _two_ports(open_port) as (ann, bob), trio.open_nursery() as nursery:

        async def echo() -> None:
            async with await bob.listener.accept() as stream:
                request = bytearray()
                while len(request) < len(data):
                    request += await stream.receive_some()
                await stream.send_all(request)

        nursery.start_soon(echo)
        with _expecting(f"{len(data)} bytes each way, and the end of the stream"):
            async with await ann.dial(bob.address) as stream:
                await stream.send_all(data)
                reply = b"".join([part async for part in stream])
        assert reply == data, "a stream has lost or changed bytes"


async def tolerates_a_closed_port(open_port: OpenPort) -> None:
    """For an address without a port, `send_nowait` never raises, and `dial` only `OSError`."""
    async with closing_port(await open_port(ANY_ADDRESS, listener=None)) as ann:
        async with closing_port(await open_port(ANY_ADDRESS, listener=None)) as bob:
            gone = bob.address
        ann.send_nowait(b"ping", gone)
        with trio.move_on_after(10 * RETRY_SECONDS), suppress(OSError):
            await trio.aclose_forcefully(await ann.dial(gone))


async def refuses_an_address_in_use(open_port: OpenPort) -> None:
    """Two ports never share an address, because it tells two processes with one name apart."""
    async with closing_port(await open_port(ANY_ADDRESS, listener=None)) as ann:
        with suppress(OSError):
            async with closing_port(await open_port(ann.address, listener=None)):
                raise AssertionError("opening a port at an address in use must raise `OSError`")


async def carries_a_cluster(open_port: OpenPort) -> None:
    """A real agent joins another, stops, and returns at the same address with new metadata."""
    async with open_agent("ann", bind=ANY_ADDRESS, open_port=open_port) as ann:
        address = ANY_ADDRESS
        for run in ("first", "second"):
            async with open_agent(
                "bob", bind=address, meta={"run": run}, join=[ann.address], open_port=open_port
            ) as bob:
                address = bob.address
                with _expecting(f"a member to join for the {run} time"):
                    while "bob" not in ann.members or ann.members["bob"].meta["run"] != run:  # noqa: ASYNC110 - a test
                        await trio.sleep(RETRY_SECONDS)


PORT_CHECKS: tuple[Callable[[OpenPort], Awaitable[None]], ...] = (
    carries_datagrams,
    carries_streams,
    tolerates_a_closed_port,
    refuses_an_address_in_use,
    carries_a_cluster,
)
"""The checks that each `rumor.Port` must pass. Await each one with the function that opens it."""
