"""Print a new secret, which closes a cluster to strangers and encrypts its traffic.

    (umask 077; quorum secret > site.key)

Copy the file to each machine. Give it to all servers, clients and commands, with --secret-file or
in QUORUM_SECRET_FILE. Each holder can do everything: read, write, and change the members.
"""

from __future__ import annotations

import sys
from argparse import ArgumentParser, Namespace

from quorumkit.secret import new_secret


def add_arguments(parser: ArgumentParser) -> None:
    """Declare nothing, because this command has no arguments."""


def run(_options: Namespace) -> int:
    """Run the command, and return its exit status."""
    sys.stdout.write(f"{new_secret()}\n")
    return 0
