"""Definitions of health checks without the parts that may contain credentials.

Only the agent that runs a check needs these parts, while many callers may read its service.
"""

from __future__ import annotations

import re
from typing import Final

from attrs import evolve

from catalog._cluster.validation import evolve_unchecked
from catalog._registry.services.checks import Check, HttpCheck, ScriptCheck

_USER: Final = re.compile(r"^([^/]*//)[^/?#]*@")


def public_url(url: str) -> str:
    """Return a URL without its user and password."""
    return _USER.sub(r"\1", url)


def public_check(check: Check) -> Check:
    """Return a check without a request's user, headers and body, or a script's arguments."""
    if isinstance(check, HttpCheck) and (check.headers or check.body or "@" in check.url):
        return evolve(check, url=public_url(check.url), headers={}, body="")
    if isinstance(check, ScriptCheck):
        return evolve_unchecked(check, args=check.args[:1])
    return check
