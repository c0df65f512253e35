"""Writing an agent's registrations to the catalog, as many in one command as fit."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import groupby

from catalog.errors import CatalogError, PermissionDenied, ProtocolError
from catalog.node.local.difference import Change
from catalog.rpc.request import Ask
from catalog.store.command import Applied, Refused
from catalog.registry.transactions import BATCH_COMMANDS_MAX, Batch
from catalog.store.write import Write


async def write_batches(
    ask: Ask, changes: Sequence[Change], tokens: Mapping[str, str]
) -> tuple[int, dict[str, CatalogError]]:
    """Write changes; return the index of the last one, and the errors by registration.

    Args:
        ask: sends the commands.
        changes: commands with the registrations that they belong to.
        tokens: the ACL token of each registration. Deregistrations and changes to the node are
            written with the agent's own token.

    """
    index, errors = 0, dict[str, CatalogError]()
    for token, group in groupby(changes, lambda change: tokens.get(change[0], "")):
        run = tuple(group)
        for start in range(0, len(run), BATCH_COMMANDS_MAX):
            batch = run[start : start + BATCH_COMMANDS_MAX]
            index = max(index, await _write_batch(ask, batch, token, errors))
    return index, errors


async def _write_batch(
    ask: Ask, changes: Sequence[Change], token: str, errors: dict[str, CatalogError]
) -> int:
    """Write changes with one command, or with several if it is too large; add the errors."""
    commands = [command for _, command in changes]
    command = commands[0] if len(commands) == 1 else Batch(commands)
    try:
        applied: Applied = await ask(Write(command, acl_token=token))
    except (PermissionDenied, Refused) as error:
        errors |= {key: error for key, _ in changes}
        return 0
    except ProtocolError as error:  # it is too large for a log entry
        if len(changes) == 1:
            errors[changes[0][0]] = error
            return 0
        middle = len(changes) // 2
        await _write_batch(ask, changes[:middle], token, errors)
        return await _write_batch(ask, changes[middle:], token, errors)
    for (key, _), answer in zip(changes, applied.parts or [applied] * len(changes), strict=True):
        if not answer.ok:
            errors[key] = Refused(answer)
    return applied.index
