"""A replicated counter, as you would run it on three machines.

    export QUORUM_SECRET_FILE=site.key          # from `quorum secret`, the same on all machines
    python counter.py ann /var/lib/counter ann=10.0.0.1:7000,bob=10.0.0.2:7000,...

Start bob and cem in the same way. Each process reads one number per line, adds it and prints the
total. Without arguments, the program starts three local processes and kills one.

Prints:
    ann adds 40: 40
    bob adds 2: 42
    ann is killed
    cem adds 1: 43
"""

import socket
import sys
from contextlib import ExitStack
from signal import SIGTERM, signal
from subprocess import PIPE, Popen
from tempfile import TemporaryDirectory

from attrs import define

from quorum import command
from quorum.blocking import serve


@define
class Counter:
    """The replicated state."""

    total: int = 0

    @command
    def add(self, number: int) -> int:
        """Add a number; return the new total."""
        self.total += number
        return self.total


def run_server(name: str, directory: str, members: str) -> None:
    """Run one server until the end of its input."""
    signal(SIGTERM, lambda *_: sys.exit())  # hand over leadership, and save the state
    with serve(Counter(), name=name, data_dir=directory, members=members) as counter:
        for line in sys.stdin:
            print(counter.do(Counter.add, int(line)), flush=True)


def free_port() -> int:
    """Return a port that is currently free."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port: int = listener.getsockname()[1]
        return port


def add(name: str, server: "Popen[str]", number: int) -> None:
    """Ask a server to add a number and print the result."""
    assert server.stdin is not None
    assert server.stdout is not None
    print(number, file=server.stdin, flush=True)
    print(f"{name} adds {number}:", server.stdout.readline().strip())


def main() -> None:
    """Start three servers, count, kill one, and keep counting."""
    members = ",".join(f"{name}=127.0.0.1:{free_port()}" for name in ("ann", "bob", "cem"))
    with TemporaryDirectory() as home, ExitStack() as stack:
        ann, bob, cem = [
            stack.enter_context(
                Popen(
                    [sys.executable, __file__, name, f"{home}/{name}", members],
                    stdin=PIPE,
                    stdout=PIPE,
                    text=True,
                )
            )
            for name in ("ann", "bob", "cem")
        ]
        add("ann", ann, 40)
        add("bob", bob, 2)
        ann.kill()
        print("ann is killed")
        add("cem", cem, 1)
        bob.kill()
        cem.kill()


if __name__ == "__main__":
    if sys.argv[1:]:
        run_server(*sys.argv[1:])
    else:
        main()
