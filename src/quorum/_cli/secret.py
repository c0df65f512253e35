"""Print a new cluster secret, which authenticates peers and encrypts their traffic.

    quorum secret > site.key

The file is made readable by your account only. Copy it to each machine and pass it to all servers,
clients and commands with --secret-file or QUORUM_SECRET_FILE. Anyone who holds the secret has full
access: they can read, write and change the membership.
"""

from __future__ import annotations

import os
import stat
import sys
from argparse import ArgumentParser, Namespace
from contextlib import suppress

from quorumkit._tls.secret import new_secret


def add_arguments(parser: ArgumentParser) -> None:
    """Declare nothing, because this command has no arguments."""


def run(_options: Namespace) -> int:
    """Run the command, and return its exit status."""
    _make_output_private()
    sys.stdout.write(f"{new_secret()}\n")
    return 0


def _make_output_private() -> None:
    """Restrict the output file, which the shell's umask usually leaves readable by everyone."""
    with suppress(OSError):  # if the mode cannot be changed, the readers of the file warn of it
        output = sys.stdout.fileno()
        mode = os.fstat(output).st_mode
        # A mode that already shuts the others out was chosen, perhaps for the service's group.
        if os.name == "posix" and stat.S_ISREG(mode) and mode & stat.S_IRWXO:
            os.fchmod(output, 0o600)
