"""`docs/reference/names.toml` pins the public names, and the stable ones are self-contained."""

from __future__ import annotations

import re
from pathlib import Path

from docs.reference_pages import MODULES, NAMES, homes, listed, public_names
from quorum.core import Event, Message
from quorumkit import AsyncioCallers, Facade, ThreadCallers
from tests.docs.signatures import annotations_of, classes_in

ROOT = Path(__file__).resolve().parents[2]
STABLE_NAMES_MAX = 400
EXCEPTIONS_MAX = 55

OPAQUE = [Event, Message, Facade, AsyncioCallers, ThreadCallers]
"""Drivers pass on the two unions. The others stand for the classes of `aio` and `blocking`."""
IMPLEMENTATIONS = {
    *("JournalIncoming", "JournalSnapshot", "MemoryIncoming", "MemorySnapshot"),
    *("MemoryLink", "MemoryPort"),
}
"""Methods return these for `IncomingSnapshot`, `StoredSnapshot`, `Link` and `Port`."""


def values_of(kind):
    return {
        (module, name): value
        for module in MODULES
        for name, value in public_names(module).items()
        if name in listed(module, kind)
    }


def test_the_list_has_exactly_the_public_names():
    assert NAMES.keys() <= set(MODULES)
    for module, names in homes().items():
        own = [name for name, home in names.items() if home == module]
        assert own == sorted(listed(module, "stable") + listed(module, "provisional")), module


def test_the_api_stays_small():
    """A facade counts as another name, and provisional exceptions count too."""
    stable = values_of("stable")
    public = (stable | values_of("provisional")).values()
    errors = [kind for kind in public if isinstance(kind, type) and issubclass(kind, BaseException)]

    assert len(stable) <= STABLE_NAMES_MAX
    assert len(errors) <= EXCEPTIONS_MAX
    assert len(errors) == len(set(errors)), "an error has two names"


def test_stable_signatures_need_only_stable_types():
    """A parameter may name a private base class, because callers pass a stable subclass."""
    stable = values_of("stable")
    classes = {value for value in stable.values() if isinstance(value, type)}
    bases = {base for kind in classes for base in kind.__mro__}
    found = set()
    for (module, name), value in stable.items():
        exempt = listed(module, "provisional_parts") + listed(module, "private_parts")
        for place, annotation in annotations_of(name, value):
            member, is_parameter, _ = place.partition("(")
            if {place, member, f"{member}()"}.isdisjoint(exempt):
                found |= {
                    f"{module}.{place}: {kind.__name__}"
                    for kind in classes_in(annotation, OPAQUE)
                    if kind not in (bases if is_parameter else classes)
                    if kind.__name__ not in IMPLEMENTATIONS
                }

    assert [] == sorted(found)


def test_a_guide_that_uses_a_provisional_name_says_so():
    """This finds imports and qualified names."""
    provisional = {".".join(key) for key in values_of("provisional")}
    silent = {}
    for path in [ROOT / "README.md", *ROOT.glob("docs/**/*.md")]:
        text = path.read_text("utf-8")
        if "provisional" in text or path.parent.name == "contributing":
            continue
        used = set(re.findall(r"\b(?:quorum|rumor|catalog)[\w.]*\w", text))
        for module, names in re.findall(r"from (\S+) import (\([^)]*|.*)", text):
            used |= {f"{module}.{name}" for name in re.findall(r"\w+", names)}
        if used & provisional:
            silent[path.name] = used & provisional

    assert {} == silent
