"""The rules of a policy, in Consul's policy language: HCL or JSON.

    key_prefix "app/" { policy = "write" }      # a resource, the names that it is about, an access
    service "web" { policy = "read" }
    feature "gpus" { policy = "write" }         # all commands and queries of a custom feature
    operator = "read"                           # a resource without names

A rule with a misspelt resource would silently allow or deny nothing, so unknown words are errors
that name their line.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping
from typing import Any, Final

from attrs import frozen

from catalog import Access

NAMED: Final = ("agent", "event", "feature", "key", "node", "query", "service", "session")
"""Resources whose rules are about names, or about all names that begin with a prefix."""

UNNAMED: Final = ("acl", "keyring", "mesh", "operator", "peering")
"""Resources with one access for the whole cluster."""

WITHOUT_EFFECT: Final = frozenset({"intentions", "sentinel"})
"""Settings of Consul's service mesh and enterprise edition: accepted, and never asked for."""

RULES_BYTES_MAX: Final = 64 * 1024
"""The largest text of a policy in bytes; a thousand rules are about half of that."""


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
    """The text of a policy cannot be used. The policy was not stored."""


def parse_rules(text: str) -> tuple[Rule, ...]:
    """Return the rules in a policy's text.

    Raises:
        RulesError: the text is not HCL or JSON, or has an unknown word; the message names the line.

    """
    if len(text.encode()) > RULES_BYTES_MAX:
        raise RulesError(f"the rules take more than {RULES_BYTES_MAX} bytes; split the policy")
    if not text.strip():
        return ()
    table = _load_json(text) if text.lstrip().startswith("{") else _load_hcl(text)
    return tuple(rule for word, value in table.items() for rule in _rules(word, value, text))


def _load_json(text: str) -> Mapping[str, Any]:
    try:
        table: Mapping[str, Any] = json.loads(text, object_pairs_hook=_without_repeats)
    except ValueError as error:
        raise RulesError(f"the rules are not valid JSON: {error}") from error
    return table


def _without_repeats(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    table = dict(pairs)
    if len(table) < len(pairs):
        names = [name for name, _ in pairs]
        repeated = next(name for name in names if names.count(name) > 1)
        raise RulesError(f"{repeated!r} is given twice; keep one of them")
    return table


def _load_hcl(text: str) -> Mapping[str, Any]:
    try:
        import hcl2  # noqa: PLC0415 - an extra
        from lark.exceptions import LarkError  # noqa: PLC0415
    except ModuleNotFoundError as error:
        raise RulesError(
            "rules in HCL need the extra: pip install 'quorumkit[acl]'; rules in JSON do not"
        ) from error
    for word in UNNAMED:
        uses = list(re.finditer(rf"^[^#/]*?(?<![\w\"]){word}\s*=", text, re.MULTILINE))
        if len(uses) > 1:  # the parser would silently keep the last one
            raise RulesError(f"line {_line(text, uses[1].end())}: {word!r} is given twice")
    options = hcl2.SerializationOptions(
        with_comments=False, with_meta=True, explicit_blocks=False, strip_string_quotes=True
    )
    try:
        table: Mapping[str, Any] = hcl2.loads(text + "\n", serialization_options=options)
    except LarkError as error:
        line = getattr(error, "line", -1)
        place = f"line {line}" if line > 0 else "the end"
        raise RulesError(f"{place}: the rules are not valid HCL") from error
    return table


def _rules(word: str, value: Any, text: str) -> Iterator[Rule]:
    """Yield the rules of one top-level word, which may stand for several blocks."""
    if word in UNNAMED:
        yield Rule(word, _access(value, word, _place(text, word)))
        return
    resource = word.removesuffix("_prefix")
    if resource not in NAMED:
        known = ", ".join([*NAMED, *(f"{one}_prefix" for one in NAMED), *UNNAMED])
        raise RulesError(f"{_place(text, word)}: {word!r} is not a resource; there are: {known}")
    for block in value if isinstance(value, list) else [value]:
        if not isinstance(block, dict):
            raise RulesError(f'{_place(text, word)}: write {word} "NAME" {{ policy = "read" }}')
        for name, settings in block.items():
            if not name.startswith("__") or isinstance(settings, dict):  # not the parser's notes
                place, access = _settings(settings, word, name, text)
                yield Rule(resource, _access(access, word, place), name, word != resource)


def _settings(settings: Any, word: str, name: str, text: str) -> tuple[str, Any]:
    """Return where a rule about a name stands in the text, and the access that it gives."""
    place = _place(text, word)
    if isinstance(settings, dict):
        place = f"line {settings['__start_line__']}" if "__start_line__" in settings else place
        known = {key for key in settings if not key.startswith("__")} - WITHOUT_EFFECT
        if known == {"policy"}:
            return place, settings["policy"]
        for key in sorted(known - {"policy"}):
            raise RulesError(f"{place}: {word} {name!r} has no setting {key!r}, only 'policy'")
    raise RulesError(f'{place}: {word} {name!r} needs a policy, such as policy = "read"')


def _access(value: Any, word: str, place: str) -> Access:
    levels = [
        one.value
        for one in Access
        if one is not Access.LIST or (word.startswith("key") and word != "keyring")
    ]
    if value not in levels:
        raise RulesError(
            f"{place}: {value!r} is not a valid access to {word!r}: {', '.join(levels)}"
        )
    return Access(value)


def _place(text: str, word: str) -> str:
    found = re.search(rf"(?<!\w){re.escape(word)}(?!\w)", text)
    return f"line {_line(text, found.start() if found else 0)}"


def _line(text: str, offset: int) -> int:
    return text.count("\n", 0, offset) + 1
