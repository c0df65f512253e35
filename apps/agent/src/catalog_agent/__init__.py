"""The command `catalog`: a registry server that speaks Consul's HTTP API and DNS.

It is an application of the library `quorumkit`: the standard registry of `catalog`, some features
of its own (`catalog_agent.features`), and the interfaces `http`, `dns` and `cli` in front of them.
"""
