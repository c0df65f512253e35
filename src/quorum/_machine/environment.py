"""Describes the process settings that can affect a command's behaviour.

The library cannot change them for the commands alone, so the servers compare them. The `hash` seed
is excluded: it differs by default, and state comparison detects its effects.
"""

from __future__ import annotations

import locale
import sys
import time
import warnings
from decimal import DefaultContext

from quorum._core.messages import ENVIRONMENT_LENGTH_MAX

_LOCALE_CATEGORIES = ("LC_COLLATE", "LC_CTYPE", "LC_MONETARY", "LC_NUMERIC", "LC_TIME")


def describe_environment() -> str:
    """Return one line of ASCII text for each setting."""
    settings = {
        "Python": f"{sys.implementation.name} {sys.version_info.major}.{sys.version_info.minor}",
        "optimization (-O)": sys.flags.optimize,
        "warnings as errors": _fatal_warnings(),
        "int_max_str_digits": sys.get_int_max_str_digits(),
        "recursion limit": sys.getrecursionlimit(),
        "time zone": f"{'/'.join(time.tzname)} {-time.timezone} s",
        "UTF-8 mode": sys.flags.utf8_mode,
        "decimal.DefaultContext": f"{DefaultContext.prec} {DefaultContext.rounding}",
        **{
            f"locale {name}": locale.setlocale(getattr(locale, name)) for name in _LOCALE_CATEGORIES
        },
    }
    text = "\n".join(f"{name} {value}" for name, value in settings.items())
    return text.encode("ascii", "replace").decode()[:ENVIRONMENT_LENGTH_MAX]


def _fatal_warnings() -> str:
    """Name the warnings that a filter turns into exceptions, whether `-W` or a call has set it."""
    kinds = (kind for action, _, kind, *_ in warnings.filters if action == "error")
    names = {getattr(kind, "__name__", str(kind)) for kind in kinds}  # it may be a tuple
    return ",".join(sorted(names)) or "none"
