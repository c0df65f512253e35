"""A simulation of a self-forming cluster and a custom registry on a container platform.

The production code runs unchanged, from `open_catalog` and `connect` down to the handshakes and
the files. The clock, the sockets and DNS are simulated.

    network      addresses that are reused, names, connections and datagrams
    application  the replicated class in three releases
    ledger       what the callers were told, and the guarantees about it
    pods         a pod with its volume and its probe
    deployment   the pods and the callers of one cluster
    steps        what the platform and the operators do
    copies       restored copies that meet the running cluster
    run          one run, which its seed determines
"""
