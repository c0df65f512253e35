"""The encoding of lookup results, which the registry plugs into `catalog._cluster.rpc`."""
