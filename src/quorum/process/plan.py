"""The instructions from which a new process builds a worker's server."""

from __future__ import annotations

import locale
import logging
import pickle
import sys
import warnings
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from hashlib import sha256
from io import BytesIO
from pathlib import Path
from traceback import walk_stack
from types import FunctionType
from typing import Any, TypeAlias, cast

import trio
from attrs import frozen

from quorum.errors import ConfigError
from quorum.settings import Settings
from quorumkit.secret import read_secret
from quorumkit.system import IS_WINDOWS

OpenServer: TypeAlias = Callable[[], AbstractAsyncContextManager[object]]


class NoProcess(Exception):
    """The server cannot run in a process of its own. The text says why."""


@frozen(repr=False)  # it contains the secret
class Plan:
    """A server, and the surroundings in which its worker would have run it."""

    pickled: bytes
    """The function that opens the server, and the worker's settings of Python."""
    fingerprint: bytes
    """Workers with equal fingerprints would start equal servers, so they share one."""
    directory: Path
    working_directory: Path
    log_level: int
    clock: trio.abc.Clock | None = None
    """The clock of the server's event loop; by default that of trio."""

    def load(self) -> OpenServer:
        """Import the server's code, and adopt the settings that can change what a command does."""
        open_server, filters, depth, digits, language = pickle.loads(self.pickled)  # noqa: S301
        if filters:
            warnings.resetwarnings()
            warnings.filters[:] = filters  # type: ignore[index]  # it is a list
        sys.setrecursionlimit(depth)
        sys.set_int_max_str_digits(digits)
        locale.setlocale(locale.LC_ALL, language)
        return cast("OpenServer", open_server)


def make_plan(open_server: OpenServer, settings: Settings, details: object) -> Plan:
    """Return a plan, or raise `NoProcess`. Workers with other `details` need another server."""
    if IS_WINDOWS:
        raise NoProcess("Python has no Unix sockets on Windows")
    if hasattr(sys, "frozen") or not Path(sys.executable or "").name.lower().startswith("py"):
        raise NoProcess(f"{sys.executable} is a bundle, or another program that embeds Python")
    filters = warnings.filters if any(each[0] == "error" for each in warnings.filters) else []
    limits = sys.getrecursionlimit(), sys.get_int_max_str_digits()
    pickled = BytesIO()
    try:
        _Pickler(pickled).dump((open_server, filters, *limits, locale.setlocale(locale.LC_ALL)))
    except (pickle.PicklingError, AttributeError, TypeError) as error:
        raise NoProcess(f"its initial object cannot be pickled: {error}") from error
    has_tls = settings.tls is not None
    secret = read_secret(
        settings.secret, settings.secret_file, has_certificates=has_tls, error=ConfigError
    )
    fingerprint = sha256(repr((settings, secret, details, sys.prefix)).encode()).digest()
    level = min(logging.INFO, logging.root.level, logging.getLogger("quorum").getEffectiveLevel())
    return Plan(pickled.getvalue(), fingerprint, settings.directory.absolute(), Path.cwd(), level)


class _Pickler(pickle.Pickler):
    """Refuses code from the main program, and from modules whose import has not finished.

    A new process could get that code only by starting the application again. Besides, `pickle`
    would wait for the end of such an import, which waits for the server.
    """

    def __init__(self, file: BytesIO) -> None:
        super().__init__(file)
        self._running = {"__main__", "__mp_main__"} | {
            frame.f_globals.get("__name__")
            for top in sys._current_frames().values()  # noqa: SLF001 - it is documented
            for frame, _ in walk_stack(top)
            if frame.f_code.co_name == "<module>"
        }

    def reducer_override(self, value: object) -> Any:
        if isinstance(value, type | FunctionType):
            for module in self._running:
                if f"{value.__module__}.".startswith(f"{module}."):
                    raise NoProcess(
                        f"importing {value.__qualname__} would start the application again. Move "
                        f"it from {module} to a module of its own"
                    )
        return NotImplemented
