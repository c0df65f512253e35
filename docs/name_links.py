"""A Sphinx extension that links the `names` in the Markdown pages to the reference.

A name with its package, such as `quorum.aio.serve`, is linked everywhere. A shorter one is looked
up in the package that its page is about. If that leaves a doubt, the name stays without a link.
"""

from __future__ import annotations

import re
from collections import defaultdict

from docutils import nodes
from sphinx.application import Sphinx
from sphinx.util.nodes import make_refnode

NAME = re.compile(r"(?:await |async with |@)?([A-Za-z][\w.]*)(?:\(.*\)|\[.*\])?")
PACKAGES = {
    r"apps/balancer/docs/.*": "catalog_balancer",
    r"docs/registries/gossip": "rumor",
    r"docs/(registries/.*|tutorials/(your-own-)?registry|reference/registries)": "catalog",
    r"docs/(index|(raft|tutorials|explanations)/.*|reference/(servers|state-machines))": "quorum",
}
"""The package that a page is about. The first pattern that fits the page's name decides."""
MAIN_CLASSES = {
    "quorum": ("quorum.Replica", "quorum.Client", "quorum.Server"),
    "rumor": ("rumor.Agent",),
    "catalog": ("catalog.BaseCatalog", "catalog.Catalog"),
    "catalog_balancer": ("catalog_balancer.Balancer",),
}
"""The pages name the methods of these classes without the class, as in `do`."""
AMBIGUOUS = {
    "quorum": {"check", "Counter"},
    "rumor": set(),
    "catalog": {"members", "leader", "session"},
    "catalog_balancer": set(),
}
"""Words that also name arguments, fields or an example's class, so a link would often be wrong."""


def short_names(package: str, kinds: dict[str, str]) -> dict[str, str]:
    """Return the full names in a package by their short forms; `kinds` has their object types."""
    candidates = defaultdict(list)
    for name, kind in kinds.items():
        parts = name.split(".")
        if parts[0] == package and kind != "module":
            shortest = 2 if kind in ("method", "property", "attribute") else 1
            for length in range(shortest, len(parts)):
                candidates[".".join(parts[-length:])].append(name)
    found = {short: name for short, names in candidates.items() if (name := outermost(names))}
    for owner in MAIN_CLASSES[package]:
        for name, kind in kinds.items():
            if kind == "method" and name.startswith(f"{owner}."):
                method = name.removeprefix(f"{owner}.")
                found.setdefault(method, name)
                found[f"{owner.partition('.')[2].lower()}.{method}"] = name  # `replica.do`
    return {short: name for short, name in found.items() if short not in AMBIGUOUS[package]}


def outermost(names: list[str]) -> str | None:
    """Return the name with the fewest dots, or None if several have equally few."""
    fewest = min(name.count(".") for name in names)
    first, *others = (name for name in names if name.count(".") == fewest)
    return None if others else first


def link_names(app: Sphinx, tree: nodes.document, page: str) -> None:
    """Turn each documented name of a page into a link, except in headings and other links."""
    if app.env.doc2path(page).suffix != ".md":
        return
    objects = app.env.domains.python_domain.objects
    kinds = {name: entry.objtype for name, entry in objects.items() if not entry.aliased}
    targets = {name: name for name in kinds if "." in name}
    for pattern, package in PACKAGES.items():
        if re.fullmatch(pattern, page):
            targets |= short_names(package, kinds)
            break
    for literal in list(tree.findall(nodes.literal)):
        written = NAME.fullmatch(literal.astext())
        name = written and targets.get(written[1])
        if name and not isinstance(literal.parent, nodes.reference | nodes.inline | nodes.title):
            place, text = objects[name], literal.deepcopy()
            link = make_refnode(app.builder, page, place.docname, place.node_id, text, name)
            literal.replace_self(link)


def setup(app: Sphinx) -> None:
    """See Sphinx."""
    app.connect("doctree-resolved", link_names)
