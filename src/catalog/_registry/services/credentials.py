"""Definitions of health checks without the parts that may contain credentials.

Only the agent that runs a check needs these parts, while many callers may read its service.
"""

from __future__ import annotations

import re
from typing import Final

from attrs import evolve

from catalog._cluster.validation import evolve_unchecked
from catalog._registry.services.checks import Check, HttpCheck, ScriptCheck

_SCHEME_AND_USER_INFO: Final = re.compile(r"^(?P<scheme>[^/]*//)[^/?#]*@")
"""Matches `scheme://user:password@`."""


def public_url(url: str) -> str:
    """Return a URL without its user and password."""
    return _SCHEME_AND_USER_INFO.sub(r"\g<scheme>", url)


def public_check(check: Check) -> Check:
    """Return a check without the parts that may contain credentials.

    An HTTP check loses its headers, its body, and the user and password in its URL. A script check
    keeps its program, but loses the arguments.
    """
    if isinstance(check, HttpCheck) and _may_have_credentials(check):
        return evolve(check, url=public_url(check.url), headers={}, body="")
    if isinstance(check, ScriptCheck):
        return evolve_unchecked(check, args=check.args[:1])
    return check


def _may_have_credentials(check: HttpCheck) -> bool:
    return bool(check.headers or check.body) or "@" in check.url
