"""Show and change the members of a running cluster, through any of its servers.

    quorum members 10.0.0.1:7000,10.0.0.2:7000 list
    quorum members 10.0.0.1:7000 add dan 10.0.0.4:7000

The exit status is 0 on success, 1 if the request failed, and 2 for invalid arguments.
"""

from __future__ import annotations

import sys
from argparse import SUPPRESS, ArgumentParser, Namespace

import trio

from quorum._cli.options import add_client, add_secret_file, add_token_file, open_client
from quorum._client.client import Status
from quorum._objects.failures import with_class_name
from quorum.errors import QuorumError

_ACTIONS = {
    "list": ("", "show the members and the leader"),
    "add": ("name address", "add a server; it becomes a voter once it has caught up"),
    "remove": ("name", "remove a server"),
    "replace": ("old name address", "replace a server once its replacement has caught up"),
    "upgrade": ("version", "switch to a new version of the class, once all servers support it"),
    "transfer": ("name", "transfer leadership to a voter"),
}


def add_arguments(parser: ArgumentParser) -> None:
    """Declare the arguments of this command."""
    add_client(parser)
    commands = parser.add_subparsers(dest="action", required=True)
    for name, (arguments, text) in _ACTIONS.items():
        command = commands.add_parser(name, help=text)
        add_secret_file(command, default=SUPPRESS)  # these may also follow the action
        add_token_file(command, default=SUPPRESS)
        for argument in arguments.split():
            command.add_argument(argument, type=int if argument == "version" else str)


def run(options: Namespace) -> int:
    """Run the command, and return its exit status."""
    try:
        sys.stdout.write(trio.run(_request, options))
    except (QuorumError, ValueError) as error:
        sys.stderr.write(f"error: {with_class_name(error)}\n")
        return 1
    return 0


async def _request(options: Namespace) -> str:
    async with open_client(options) as client:
        match options.action:
            case "add":
                await client.add_member(options.name, options.address)
            case "remove":
                await client.remove_member(options.name)
            case "replace":
                await client.replace_member(options.old, options.name, options.address)
            case "upgrade":
                await client.upgrade(options.version)
                return f"Done. The cluster uses version {options.version}.\n"
            case "transfer":
                await client.transfer_leadership(options.name)
        status = await client.status()
    if options.action == "list":
        return _table(status)
    is_pending = options.action in ("add", "replace") and options.name not in status.members.voters
    state = f"Started. Stop no server until {options.name} votes." if is_pending else "Done."
    return f"{state} The members are now:\n{_table(status)}"


def _table(status: Status) -> str:
    members = status.members
    roles: dict[str | None, str] = dict.fromkeys(members.learners, "learner")
    roles |= dict.fromkeys(members.joining, "learner, catching up")
    roles |= {new: f"learner, catching up to replace {old}" for new, old in members.replacing}
    roles[status.leader] = f"leader, term {status.term}"
    addresses = dict(members.addresses)
    width = max(map(len, members.everyone))
    return "".join(
        f"{name:{width}}  {addresses.get(name, '-'):21}  {roles.get(name, 'voter')}\n"
        for name in members.everyone
    )
