"""The common part of the three `simulate` functions, of `quorum`, `rumor` and `catalog`.

Each of them runs its real driver on a virtual clock, and contributes only its cluster, its checks
and its expected errors. `seeds` plays one `run` for each seed and reports the first that fails,
`faults` disturbs the cluster, and `scheduling` makes trio repeatable.
"""
