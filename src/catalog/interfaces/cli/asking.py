"""Connects a command to an agent, and turns errors into one line and an exit status."""

from __future__ import annotations

import argparse
import os
import sys
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import TypeVar

import trio

import catalog
from catalog.cluster.requests import Info
from catalog.interfaces.cli.exit_status import FAILED, NO_AGENT, USAGE, Failure, sentence
from catalog.interfaces.cli.local_agent import locate
from catalog.interfaces.cli.operating_arguments import HOUSEKEEPING
from catalog.interfaces.cli.parser import TOKEN_VARIABLE
from quorumkit.errors import first_error

__all__ = ["ask"]

T = TypeVar("T")

ANONYMOUS_HINT = (
    "catalog: this cluster has access control, so the result may be incomplete without a token: "
    "use --token-file or CATALOG_TOKEN_FILE\n"
)


def ask(
    question: Callable[[catalog.Catalog, argparse.Namespace], Awaitable[T]],
    options: argparse.Namespace,
) -> T:
    """Call a function with a client for the agent and data centre in `options`; return its result.

    Raises:
        Failure: no agent answers, or the answer is an error.

    """

    async def main() -> T:
        token = _token(options)
        async with catalog.connect(options.agent, trust=_trust(options), token=token) as client:
            connected.append(True)
            if not token and _is_list(options) and (await client.ask(Info())).needs_token:
                sys.stderr.write(ANONYMOUS_HINT)
            there: str | None = options.__dict__.get("dc")
            return await question(client.at(there) if there else client, options)

    locate(options)
    connected: list[bool] = []
    with _failures(options, connected):
        return trio.run(main)


def _is_list(options: argparse.Namespace) -> bool:
    """Return true for commands whose result access control may filter without an error."""
    verb = getattr(options, "verb", None)
    lists = verb in (None, "list", "export") or getattr(options, "recurse", False)
    return lists and options.command not in ("info", "datacenters", "lock", *HOUSEKEEPING)


def _token(options: argparse.Namespace) -> str:
    """Return the access token in a file or in the environment; it is never an argument.

    Other users of the machine can see the arguments of all processes.
    """
    if options.token_file is None:
        return os.environ.get(TOKEN_VARIABLE, "")
    text: str = options.token_file.read_text(encoding="utf-8")
    return text.strip()


def _trust(options: argparse.Namespace) -> catalog.Trust | None:
    files = (options.tls_ca, options.tls_cert, options.tls_key)
    if not any(files):
        return None
    if not all(files):
        raise catalog.ConfigError("--tls-ca, --tls-cert and --tls-key belong together")
    return catalog.Trust(*files)


@contextmanager
def _failures(options: argparse.Namespace, connected: list[bool]) -> Iterator[None]:
    verb: str | None = options.__dict__.get("verb")
    where = f"{options.command} {verb}" if verb else options.command
    try:
        yield
    except Exception as problem:
        error = first_error(problem)
        if isinstance(error, Failure | BrokenPipeError):
            raise error from None
        if not isinstance(error, catalog.CatalogError | OSError | ValueError | TypeError):
            raise
        if connected:
            text = sentence(error)
            if isinstance(error, catalog.NoLeader) and not getattr(options, "stale", True):
                text = f"{text.removesuffix('; nothing was written')}; --stale needs no leader"
            raise Failure(f"{where}: {text}", FAILED) from None
        if not isinstance(error, catalog.NoServers):
            raise Failure(f"{where}: {sentence(error)}", USAGE) from None
        raise Failure(f"{where}: {_not_connected(error, options.agent)}", NO_AGENT) from None


def _not_connected(error: catalog.NoServers, agent: str) -> str:
    """Distinguish an agent that is not running from one that refuses the connection."""
    cause = error.__cause__
    if cause is None or isinstance(cause, OSError | trio.TooSlowError):
        return f"no agent answers at {agent}; start it, or choose another with --config or --agent"
    why = str(cause) or "it does not accept this certificate; its log has the reason"
    return f"cannot connect to the agent at {agent}: {why}"
