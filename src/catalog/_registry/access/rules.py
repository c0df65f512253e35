"""The rules of a policy, in Consul's policy language: HCL or JSON.

    key_prefix "app/" { policy = "write" }      # a resource, the names that it is about, an access
    service "web" { policy = "read" }
    feature "gpus" { policy = "write" }         # a resource of a custom registry
    operator = "read"                           # a resource without names

A rule with a misspelt resource would silently allow or deny nothing, so unknown words are errors
that name their line.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from typing import Final

from attrs import frozen

from catalog._cluster.callers import Access
from catalog._registry.access.hcl import Setting, read_settings

NAMED: Final = ("agent", "event", "feature", "key", "node", "query", "service", "session")
"""Resources whose rules apply to a name or a name prefix."""

UNNAMED: Final = ("acl", "keyring", "mesh", "operator", "peering")
"""Resources with a single, cluster-wide access level."""

KEYWORDS: Final = (*NAMED, *(f"{resource}_prefix" for resource in NAMED), *UNNAMED)
"""The words with which a rule can begin."""

IGNORED_SETTINGS: Final = frozenset({"intentions", "sentinel"})
"""Settings of Consul's service mesh and enterprise edition: accepted, and never asked for."""

RULES_BYTES_MAX: Final = 64 * 1024
"""The maximum size of a policy's text in bytes; a thousand rules take about half of it."""


@frozen
class Rule:
    """Grants or denies access to a name, or to all names that begin with a prefix."""

    resource: str
    """One of `NAMED` or `UNNAMED`."""
    access: Access
    name: str = ""
    """Empty for `UNNAMED` resources."""
    prefix: bool = False
    """True if the rule is about all names that begin with `name`."""

    def __str__(self) -> str:
        if self.resource in UNNAMED:
            return f'{self.resource} = "{self.access.value}"'
        kind = f"{self.resource}_prefix" if self.prefix else self.resource
        return f'{kind} {json.dumps(self.name)} {{ policy = "{self.access.value}" }}'


class RulesError(ValueError):
    """A policy's rules are invalid. The policy was not stored."""


def parse_rules(text: str) -> tuple[Rule, ...]:
    """Return the rules in a policy's text.

    Raises:
        RulesError: the text exceeds `RULES_BYTES_MAX`, is not HCL or JSON, or has an invalid or
            contradictory rule. For an error within the text, the message names the line.

    """
    if len(text.encode()) > RULES_BYTES_MAX:
        raise RulesError(f"the rules take more than {RULES_BYTES_MAX} bytes; split the policy")
    try:
        settings = read_settings(text)
    except ValueError as error:
        raise RulesError(str(error)) from None
    unnamed_settings = [setting for setting in settings if setting.name.lower() in UNNAMED]
    _reject_duplicates(unnamed_settings)
    rules: list[Rule] = []
    for setting in settings:
        keyword = setting.name.lower()
        if keyword not in UNNAMED:
            rules += _parse_named_rules(setting, keyword)
        elif setting.value:  # `operator = ""` is valid, and is not a rule
            rules.append(Rule(keyword, _parse_access(setting, keyword)))
    return tuple(rules)


def _reject_duplicates(settings: Iterable[Setting]) -> None:
    """Raise `RulesError` for a name with two different values. Consul silently uses the last."""
    values: dict[str, object] = {}
    for setting in settings:
        first_value = values.setdefault(setting.name.lower(), setting.value)
        if setting.value != first_value:
            raise RulesError(
                f"line {setting.line}: {setting.name!r} is given twice; keep one of them"
            )


def _parse_named_rules(setting: Setting, keyword: str) -> Iterator[Rule]:
    """Yield one rule for each name in a top-level setting such as `key_prefix`.

    `keyword` is the setting's name in lower case.
    """
    location = f"line {setting.line}"
    resource = keyword.removesuffix("_prefix")
    is_prefix = keyword.endswith("_prefix")
    if resource not in NAMED:
        keywords = ", ".join(KEYWORDS)
        raise RulesError(f"{location}: {keyword!r} is not a resource; there are: {keywords}")
    if isinstance(setting.value, str):
        raise RulesError(f'{location}: write {keyword} "NAME" {{ policy = "read" }}')
    for block in setting.value:
        policy = _policy_setting(block, keyword)
        access = _parse_access(policy, keyword)
        yield Rule(resource, access, block.name, prefix=is_prefix)


def _policy_setting(block: Setting, keyword: str) -> Setting:
    """Return the `policy` setting of a block such as `"web" { policy = "read" }`."""
    location = f"line {block.line}: {keyword} {block.name!r}"
    nested = () if isinstance(block.value, str) else block.value  # a string contains no settings
    settings = [setting for setting in nested if setting.name.lower() not in IGNORED_SETTINGS]
    for setting in settings:
        if setting.name.lower() != "policy":
            raise RulesError(f"{location} has no setting {setting.name!r}, only 'policy'")
    if not settings:
        raise RulesError(f'{location} needs a policy, such as policy = "read"')
    _reject_duplicates(settings)
    return settings[0]


def _parse_access(setting: Setting, keyword: str) -> Access:
    """Return the access level that a setting names. Only rules for keys may use `list`."""
    valid_levels = [access.value for access in Access]
    if keyword not in ("key", "key_prefix"):
        valid_levels.remove(Access.LIST.value)
    value = setting.value
    if isinstance(value, str) and value.lower() in valid_levels:
        return Access(value.lower())
    shown = value if isinstance(value, str) else "{...}"
    choices = ", ".join(valid_levels)
    raise RulesError(
        f"line {setting.line}: {shown!r} is not a valid access to {keyword!r}: {choices}"
    )
