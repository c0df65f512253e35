"""Starts, monitors and kills the demo's processes, and removes their files.

Each child runs in its own session, so Ctrl-C reaches only the demo, which then stops the children.
Each child also exits if the demo is killed (see `exit_with_parent`). The demo signals only its own
children, and only before it has reaped them, so their process IDs cannot have been reused.
"""

from __future__ import annotations

import contextlib
import shutil
import subprocess
import sys
import tempfile
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path

import trio
from attrs import define, field

from quorumkit import temporary_root

POLL_SECONDS = 0.05
"""The interval for checking whether a child has exited."""
LAST_WORDS_CHARS = 300
LINE_BYTES_MAX = 1 << 20
"""The longest line that a child may print."""


class ChildDied(Exception):
    """A child process exited unexpectedly. The demo stops and cleans up."""

    def __init__(self, child: Child, last_log_line: str) -> None:
        super().__init__(
            f"{child.name} ended by itself with status {child.process.returncode}: "
            f"{last_log_line or 'it said nothing'}"
        )
        self.child = child


@define(eq=False)
class Child:
    """A process that the demo started."""

    name: str
    process: subprocess.Popen[bytes]
    log: Path
    """The file that receives its standard error."""
    killed: bool = False

    @property
    def alive(self) -> bool:
        """True while the process runs."""
        return self.process.poll() is None

    def kill(self) -> None:
        """Kill the process with SIGKILL, to simulate a crash or power failure."""
        self.killed = True
        self.process.kill()
        self.process.wait()

    def last_log_line(self) -> str:
        """Return the last line of its log, ignoring traceback frames."""
        with contextlib.suppress(OSError):
            lines = self.log.read_text(encoding="utf-8", errors="replace").splitlines()
            said = [line.strip(" |+-") for line in lines if any(map(str.isalpha, line))]
            return said[-1][-LAST_WORDS_CHARS:] if said else ""
        return ""

    async def lines(self) -> AsyncIterator[bytes]:
        """Yield what it prints, line by line, until it closes its output."""
        assert self.process.stdout is not None, "not started with piped=True"
        read = partial(self.process.stdout.readline, LINE_BYTES_MAX)
        while line := await trio.to_thread.run_sync(read, abandon_on_cancel=True):
            if len(line) == LINE_BYTES_MAX:
                raise ValueError(f"{self.name} printed a line above {LINE_BYTES_MAX} bytes")
            if line.endswith(b"\n"):  # else the process was killed in the middle of it
                yield line.rstrip(b"\r\n")


@define
class Supervisor:
    """All child processes of one demo, and their working directory."""

    directory: Path
    keep: bool
    """Leave the directory in place at the end."""
    children: list[Child] = field(factory=list)

    @classmethod
    def open(cls, keep: Path | None) -> Supervisor:
        """Create the working directory at `keep`, or in a temporary place.

        Raises:
            OSError: the directory cannot be made.
            ValueError: `keep` holds something already; it was not touched.

        """
        if keep is None:
            return cls(
                Path(tempfile.mkdtemp(prefix="catalog-demo-", dir=temporary_root())), keep=False
            )
        keep.mkdir(parents=True, exist_ok=True)
        if any(keep.iterdir()):
            raise ValueError(f"the directory {keep} is not empty: name another")
        return cls(keep.resolve(), keep=True)

    def start(self, name: str, module: str, *arguments: str, piped: bool = False) -> Child:
        """Start `python -m module arguments...`; with `piped`, `Child.lines` has its output."""
        command = [
            sys.executable,
            "-P",  # files in the current directory must not replace installed modules
            "-m",
            "catalog_agent.demo.exit_with_parent",
            module,
        ]
        log = self.directory / f"{name}.log"
        with log.open("ab") as errors:
            process = subprocess.Popen(  # noqa: S603 - our own modules
                [*command, *arguments],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE if piped else errors,
                stderr=errors,
                start_new_session=True,
                creationflags=getattr(subprocess, "CREATE_NEW_PROCESS_GROUP", 0),  # for Windows
            )
        child = Child(name, process, log)
        self.children.append(child)
        return child

    async def watch(self) -> None:
        """Raise `ChildDied` as soon as a child exits unexpectedly."""
        while True:
            for child in self.children:
                if not child.killed and not child.alive:
                    raise ChildDied(child, child.last_log_line())
            await trio.sleep(POLL_SECONDS)

    def close(self) -> None:
        """Kill every child and remove the directory; safe to call more than once."""
        for child in self.children:
            child.killed = True
            child.process.kill()  # does nothing to one that was waited for
        for child in self.children:
            with child.process:  # closes its pipes
                child.process.wait()
        self.children.clear()
        if not self.keep:
            shutil.rmtree(self.directory, ignore_errors=True)
