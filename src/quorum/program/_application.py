"""Runs the application in `quorum serve ... -- COMMAND` as if it had been started directly.

The child stays in our process group, so signals from the terminal, job control or a service manager
that targets the group reach it and its workers directly. We forward only the signals that were sent
to this process alone.
"""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from logging import ERROR
from subprocess import DEVNULL, PIPE, Popen
from typing import Final

import trio

from quorum._log import log_event
from quorumkit._system import IS_WINDOWS, end_with_parent, is_plain_python

STOP_SECONDS_MAX: Final = 45.0
"""How long the application may take to exit after its server has failed. gunicorn needs 30 s."""

SIGNAL_STATUS: Final = 128
"""As in a shell, a process killed by a signal exits with this status plus the signal number."""

PID_VARIABLES: Final = ("LISTEN_PID", "WATCHDOG_PID")
"""The variables in which systemd names the process that owns the sockets and the watchdog."""

BROADCAST_SECONDS: Final = 0.05
"""How long a signal is held back, because some managers signal the processes one by one."""

DETECTOR_SECONDS_MAX: Final = 2.0
"""How long the detector remembers a signal, and how long we wait for its answer."""

_DETECTOR_SCRIPT: Final = f"""# the signal witness of a server
import os, signal, sys, time
numbers, received = [int(word) for word in sys.argv[1:]], dict()
for number in numbers:
    signal.signal(number, lambda number, _: received.update([(number, time.monotonic())]))
signal.pthread_sigmask(signal.SIG_UNBLOCK, numbers)
while request := os.read(0, 1):
    age = time.monotonic() - received.pop(request[0], float("-inf"))
    os.write(1, bytes([age < {DETECTOR_SECONDS_MAX}]))
"""


class Application:
    """The child process. It inherits our open files, and the signals in `ignored` stay ignored."""

    def __init__(
        self, command: Sequence[str], variables: Mapping[str, str], ignored: Collection[int]
    ) -> None:
        self.name = command[0]
        own_pid = str(os.getpid())
        follow_parent = end_with_parent()
        pid_variables = [name for name in PID_VARIABLES if variables.get(name) == own_pid]

        def prepare() -> None:
            os.environ.clear()  # `env` is fixed before the fork, when the child has no ID yet
            os.environ.update({**variables, **dict.fromkeys(pid_variables, str(os.getpid()))})
            for number in ignored:
                signal.signal(number, signal.SIG_IGN)
            if follow_parent is not None:
                follow_parent()

        if IS_WINDOWS:
            self._process = Popen(command, env=variables)  # noqa: S603 - the user's command
        else:
            self._process = Popen(command, close_fds=False, preexec_fn=prepare)  # noqa: S603, PLW1509 - the user's command; the function takes no lock

    def send(self, number: int) -> None:
        """Send a signal, unless the process has exited."""
        self._process.send_signal(number)

    def is_in_our_group(self) -> bool:
        """Return False if the process has left our process group, as after `setsid`."""
        with suppress(ProcessLookupError):
            return IS_WINDOWS or os.getpgid(self._process.pid) == os.getpgrp()
        return True

    async def wait(self) -> int:
        """Wait until the process has exited, and return its status as a shell would."""
        code = await trio.to_thread.run_sync(self._process.wait, abandon_on_cancel=True)
        return code if code >= 0 else SIGNAL_STATUS - code

    async def stop(self) -> None:
        """Stop the process if it still runs, even if the caller is cancelled."""
        self._process.terminate()
        with trio.move_on_after(STOP_SECONDS_MAX, shield=True):
            await self.wait()
            return
        text = "%(program)s is killed, because its server has failed and it has ignored SIGTERM"
        log_event(ERROR, "application_killed", text, program=self.name)
        self._process.kill()

    async def reap_orphans(self) -> None:
        """Collect exited processes that have lost their parents, which is the duty of process 1."""
        with trio.open_signal_receiver(signal.SIGCHLD) as signals:
            while True:
                self._reap_exited_orphans()
                await anext(signals)

    def _reap_exited_orphans(self) -> None:
        with suppress(ChildProcessError):  # another thread has collected its own child
            while exited_child := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT):
                if exited_child.si_pid == self._process.pid:
                    return  # `wait` needs that status
                os.waitpid(exited_child.si_pid, 0)


class BroadcastDetector:
    """Detects whether a signal was broadcast, in which case the application received it too.

    A process cannot see that difference. So a tiny second child waits alongside the application. No
    one has a reason to signal it, except by Ctrl-C, `killpg`, or a walk over all our processes.
    """

    def __init__(self) -> None:
        self._process: Popen[bytes] | None = None

    def start(self, numbers: Collection[int]) -> None:
        """Start watching for these signals. The child exits by itself if this process is killed."""
        if IS_WINDOWS or not is_plain_python():
            return
        line = [
            sys.executable,
            "-I",
            "-S",
            "-c",
            _DETECTOR_SCRIPT,
            *(str(int(number)) for number in numbers),
        ]
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, numbers)  # until the child has its handlers
        try:
            self._process = Popen(line, bufsize=0, stdin=PIPE, stdout=PIPE, stderr=DEVNULL)  # noqa: S603 - our own program
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)

    async def has_received(self, number: int) -> bool:
        """Return whether the signal that just arrived was a broadcast; False if in doubt."""
        if self._process is None:
            return IS_WINDOWS  # on Windows, every signal comes from the console
        requests = self._process.stdin
        answers = self._process.stdout
        assert requests is not None
        assert answers is not None
        await trio.sleep(BROADCAST_SECONDS)
        with suppress(BrokenPipeError), trio.move_on_after(DETECTOR_SECONDS_MAX):
            requests.write(bytes([number]))
            await trio.lowlevel.wait_readable(answers)
            return answers.read(1) == b"\1"
        self.close()  # a late answer would be mistaken for the next one
        return False

    def close(self) -> None:
        """Stop the child."""
        if self._process is not None:
            with self._process:
                self._process.kill()
            self._process = None
