"""A configuration store for Patroni that runs inside Patroni's processes; see `docs/patroni.md`.

`dcs` implements Patroni's interface on `store`, which holds `quorum.batteries.Leases`.
`python -m quorum_patroni` installs the module into Patroni, and runs a witness.
"""
