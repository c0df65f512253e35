"""The `catalog` command: a registry server that speaks Consul's HTTP API and DNS.

This application builds on `quorumkit`. It extends the standard `catalog` registry with
`catalog_agent.features`, and exposes it through the `http`, `dns` and `cli` interfaces.
"""
