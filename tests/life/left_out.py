"""Situations that no life has yet, mostly because the library is known to fail in them.

Each life that passes prints those of its kind. A repair adds its situation, and deletes it here.
"""

_EDITED_RESULT = (
    "An edit that changes what a command does, and a crash during a rollout. It may contradict "
    "answers, so only `tests.simulation.api.rollouts` has it."
)

LEFT_OUT = {
    "class": [
        _EDITED_RESULT,
        (
            "A listing of all orders in one read, and a watcher for each customer. The first "
            "causes elections and the second slows all writes, so the orders are read in pages, "
            "and each worker has one watcher."
        ),
        (
            "Servers of `serve_and_connect`. A busy worker would slow the whole cluster, so the "
            "servers are those of `quorum serve`."
        ),
    ],
    "sqlite": [],
    "registry": [_EDITED_RESULT],
}
