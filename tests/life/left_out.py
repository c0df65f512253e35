"""Situations that no life has yet, mostly because the library is known to fail in them.

Each life that passes prints those of its kind. A repair adds its situation, and deletes it here.
"""

LEFT_OUT: dict[str, list[str]] = {
    "class": [],
    "sqlite": [],
    "registry": [],
}
