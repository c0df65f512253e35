"""Exit statuses and error messages of the `catalog` command; docs/settings.md lists the former."""

from __future__ import annotations

from quorumkit import describe_errno

DONE, FAILED, USAGE, NO_START, NO_AGENT, TAKEN, LOST, ONLY_HERE = range(8)
NOT_STARTABLE = 126
NO_PROGRAM = 127


class Failure(Exception):
    """Ends a command with an error message and an exit status."""

    def __init__(self, sentence: str, status: int = FAILED) -> None:
        super().__init__(sentence)
        self.status = status


def sentence(error: BaseException) -> str:
    """Return an error as one line."""
    if isinstance(error, OSError) and error.errno:
        where = f"{error.filename}: " if error.filename else ""
        text = where + describe_errno(error.errno)
    else:
        text = str(error) or type(error).__name__
    return " ".join(text.split())
