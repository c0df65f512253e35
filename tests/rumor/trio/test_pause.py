"""A real process that was stopped handles its queued acks before its timers."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from contextlib import ExitStack, suppress

import pytest
import trio

from rumor import Config, Failed, Health, Suspected, open_agent
from rumor._config import Tuning
from rumor._core.messages import Address, Message, Ping, PingRequest
from rumor._errors import ForeignCluster
from rumor._trio.ports import SocketPort, open_sockets
from rumor.wire._codec import Wire

SETTINGS = {
    "probe_interval": 2.0,
    "probe_timeout": 1.0,  # this process must answer in time, even on a busy machine
    "suspicion_multiplier": 60.0,  # suspicions of the paused process last long
}

SLEEPER = """
import sys
import trio
from rumor import Config, Failed, Suspected, open_agent
from rumor._config import Tuning

async def main():
    config = Config(**{settings}, tuning=Tuning(stream_probe=False))
    async with open_agent("sleeper", join=[("127.0.0.1", {port})], config=config) as agent:
        async with agent.subscribe() as events, trio.open_nursery() as nursery:
            async def watch():
                async for event in events:
                    if isinstance(event, Suspected | Failed):
                        print("accuses", event.member.name, flush=True)
            nursery.start_soon(watch)
            print("ready", flush=True)
            await trio.to_thread.run_sync(sys.stdin.readline)
            print("failed", agent.statistics().swim.probes_failed, flush=True)
            nursery.cancel_scope.cancel()

trio.run(main)
"""


class Trap:
    """Stops a process at the moment in which its ping has arrived here, before it is answered."""

    def __init__(self) -> None:
        self.victim: int | None = None
        self.sprung = trio.Event()
        self.requests = 0
        """The number of indirect probes that the paused process has requested."""

    async def open_port(
        self, bind: Address, *, listener: trio.abc.Listener[trio.abc.Stream] | None = None
    ) -> TrappedPort:
        """Open sockets."""
        port = await open_sockets(bind, listener=listener)
        return TrappedPort(self, port)


def read(data: bytes) -> Message:
    """Return the message of a datagram, whichever member it was sent to."""
    for name in ("a", "b", "sleeper"):
        with suppress(ForeignCluster):
            return Wire("", name).unpack(data)[0]
    raise AssertionError("the datagram was sent to no member")


class TrappedPort:
    """Sockets, with the trap where datagrams come in."""

    def __init__(self, trap: Trap, port: SocketPort) -> None:
        self.address, self.listener = port.address, port.listener
        self.send_nowait, self.wait_readable = port.send_nowait, port.wait_readable
        self.dial, self.close = port.dial, port.close
        self._trap, self._port = trap, port

    def receive_nowait(self) -> tuple[bytes, Address]:
        """Take a datagram; if it is the ping that the trap waits for, stop its sender first."""
        data, source = self._port.receive_nowait()
        trap = self._trap
        message = read(data)
        trap.requests += isinstance(message, PingRequest) and message.source == "sleeper"
        if trap.victim is not None and isinstance(message, Ping) and message.source == "sleeper":
            os.kill(trap.victim, signal.SIGSTOP)
            trap.victim = None
            trap.sprung.set()
        return data, source


@pytest.mark.long
async def test_five_seconds_of_sigstop_with_an_ack_waiting_raise_no_suspicion() -> None:
    """After the pause it suspects no member, counts no failed probe, and asks no helpers."""
    trap, config = Trap(), Config(tuning=Tuning(stream_probe=False), **SETTINGS)  # type: ignore[arg-type]
    with ExitStack() as stack:
        async with (
            open_agent("a", config=config, open_port=trap.open_port) as a,
            open_agent("b", join=[a.address], config=config, open_port=trap.open_port) as b,
        ):
            program = SLEEPER.replace("{settings}", repr(SETTINGS))
            sleeper = stack.enter_context(
                subprocess.Popen(  # noqa: ASYNC220  # it only starts it
                    [sys.executable, "-c", program.replace("{port}", str(a.address[1]))],
                    stdin=subprocess.PIPE,
                    stdout=subprocess.PIPE,
                    text=True,
                    # An orphaned process group with a stopped member gets SIGHUP.
                    start_new_session=True,
                )
            )
            stack.callback(sleeper.kill)
            assert sleeper.stdout is not None
            with trio.fail_after(60):
                assert await trio.to_thread.run_sync(sleeper.stdout.readline) == "ready\n"
                while len(b.members) < 3:  # noqa: ASYNC110
                    await trio.sleep(0.05)
                trap.victim = sleeper.pid
                await trap.sprung.wait()
            await trio.sleep(5)
            sleeper.send_signal(signal.SIGCONT)
            await trio.sleep(1)
            words = await trio.to_thread.run_sync(sleeper.communicate, "end\n")

            assert words[0].splitlines() == ["failed 0"], f"exit status {sleeper.returncode}"
            assert trap.requests == 0
            assert {m.health for m in a.members.values()} <= {Health.ALIVE, Health.SUSPECT}


def test_the_child_reports_both_kinds_of_accusation() -> None:
    """The child's program names the event classes that the test relies on."""
    assert all(kind.__name__ in SLEEPER for kind in (Suspected, Failed))
