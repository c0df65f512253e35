"""Situations that no life has yet, mostly because the library is known to fail in them.

Each life that passes prints those of its kind. A repair adds its situation, and deletes it here.
"""

LEFT_OUT = {
    "class": [
        (
            "A listing of all orders in one read, and a watcher for each customer. The first "
            "causes elections and the second slows all writes, so the orders are read in pages, "
            "and each worker has one watcher."
        ),
    ],
    "sqlite": [],
    "registry": [],
}
