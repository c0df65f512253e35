"""The command table, and command-line parsing and dispatch."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

import trio
from cyclopts import App, CycloptsError, Group, Parameter

from catalog import NoLeader, QuorumError
from catalog_agent.exit_status import DONE, USAGE, Failure, sentence
from quorumkit import first_error, reason_of

COMMANDS: Final[dict[str, dict[str, tuple[str, ...]]]] = {
    "Run agents": {
        "serve": ("agent",),
        "offline": ("demo", "validate"),
    },
    "Services": {
        "registering": ("services", "maint"),
        "queries": ("lookup", "nodes"),
        "watch": ("watch",),
    },
    "Keys, locks and events": {
        "keys": ("kv",),
        "lock": ("lock",),
        "sessions": ("session",),
        "operating": ("event",),
    },
    "Inspect the cluster": {
        "queries": ("members", "info", "datacenters", "rtt"),
        "monitoring": ("top", "history"),
        "tables": ("table",),
        "housekeeping": ("metrics",),
    },
    "Operate the cluster": {
        "housekeeping": ("join", "leave", "force_leave", "reload"),
        "operating": ("operator",),
        "backups": ("snapshot",),
        "import_consul": ("import_consul",),
    },
    "Security": {
        "access": ("acl",),
        "offline": ("tls", "keygen"),
        "operating": ("keyring",),
    },
    "This program": {
        "offline": ("completion", "version"),
    },
}
"""The commands under each heading of the help, by module. Only the module of the command that runs
is imported, because importing all would double the time of `catalog kv get`."""

EPILOGUE: Final = """\
Examples:
```
catalog demo                        see a cluster lose its leader and recover
catalog agent --dev                 one server, in memory, to try things out
catalog kv put greeting hello       write a key
catalog watch web                   follow the instances of a service
catalog lock nightly ./nightly.sh   run a program while holding a lock
```
Exit status: 0 success; 1 the command failed; 2 usage error; 3 the agent could not start; 4 no agent
responded; 5 timed out waiting for the lock; 6 the lock was lost; 7 the registry has items that
the imported Consul lacks; 129, 130, 143 interrupted (SIGHUP, SIGINT, SIGTERM).
"""


def run(words: Sequence[str]) -> int:
    """Run a command line; return its exit status, or raise `Failure`."""
    if words[:1] == ["lock"]:
        from catalog_agent.cli.lock import with_delimiter  # noqa: PLC0415 - see `COMMANDS`

        words = with_delimiter(words)
    app = build_app(*words[:1])
    names, apps, rest = app.parse_commands(list(words))
    where = f"{' '.join(names)}: " if names else ""
    advice = f"see {' '.join(('catalog', *names))} --help"
    if not rest and apps[-1].default_command is None:
        raise Failure(f"{where}a command is missing; {advice}", USAGE)
    try:
        command, bound, _ = app.parse_args(list(words), print_error=False, exit_on_error=False)
    except CycloptsError as error:
        text = sentence(error).replace(", ...", " and others").rstrip("., ")
        raise Failure(f"{where}{text}; {advice}", USAGE) from None
    try:
        return _call(command, bound)
    except Failure as failure:
        raise Failure(f"{where}{failure}", failure.status) from None


def build_app(command: str = "") -> App:
    """Return a parser for at least this command; by default for all, which takes longer."""
    groups = {heading: Group(heading, sort_key=at) for at, heading in enumerate(COMMANDS)}
    known = {
        name.replace("_", "-"): (f"catalog_agent.cli.{module}:{name}", groups[heading])
        for heading, modules in COMMANDS.items()
        for module, names in modules.items()
        for name in names
    }
    app = App(
        name="catalog",
        help="Run and query the agents of a service registry.",
        help_epilogue="" if command in known else EPILOGUE,
        version=version_line,
        version_flags=() if command in known else "--version",
        default_parameter=Parameter(negative=(), show_default=lambda value: value or None),
    )
    for flag in (*app.help_flags, *app.version_flags):
        app[flag].group = groups["This program"]
    for name, (place, group) in known.items():
        app.command(place, name=name, group=group)
    if command not in known:
        app.resolved_commands()  # the help shows their docstrings
    return app


def version_line() -> str:
    """Return the name and version of this program."""
    from importlib.metadata import version  # noqa: PLC0415 - it is slow to import

    return f"catalog (quorumkit) {version('quorumkit-agent')}"


def _call(command: Callable[..., Any], bound: inspect.BoundArguments) -> int:
    """Call a command, in trio if it is async, and turn expected errors into `Failure`."""
    call = partial(command, *bound.args, **bound.kwargs)
    try:
        status: int | None = trio.run(call) if inspect.iscoroutinefunction(command) else call()
    except Exception as problem:
        error = first_error(problem)
        if isinstance(error, Failure | BrokenPipeError):
            raise error from None
        if not isinstance(error, QuorumError | OSError | ValueError | TypeError):
            raise
        text = sentence(error)
        can_be_stale = "stale" in bound.signature.parameters and "stale" not in bound.arguments
        if isinstance(error, NoLeader) and can_be_stale:
            text = f"{reason_of(error)}; --stale needs no leader"
        raise Failure(text) from None
    return DONE if status is None else status
