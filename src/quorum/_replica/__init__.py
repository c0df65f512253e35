"""`Replica`, `serve` and `open_replica`: the calls to a replicated object, in a server's process.

`replica` ties the object (`quorum._objects`) to its server (`quorum._server`). `serve` adds a data
directory and a port. `aio` and `blocking` are the facades. The other modules are:

    batches   lets local calls that arrive together share one log entry or one read barrier
    queries   finds and runs queries, and keeps slow ones out of the event loop
    copies    copies a query's result for a local caller
    watches   determines which watches have a new result
    releases  activates a release once all servers run it, and encodes calls in the active one
    expiry    the leader's timer for objects whose contents expire
    service   answers remote clients: their calls, their watches and operators' requests
"""
