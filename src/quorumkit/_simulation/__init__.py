"""Code shared by the `simulate` functions of `quorum`, `rumor` and `catalog`.

Each of them runs its real driver on a virtual clock, and contributes only its cluster, its checks
and its expected errors. `seeds` executes one `run` per seed and reports the first that fails,
`faults` injects faults, and `scheduling` makes trio deterministic.
"""
