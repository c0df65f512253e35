"""`Client` and `connect`: all that runs in a process that calls the cluster from outside.

    client -> drivers -> core -> TCP -> a replica's service (`quorum._replica.service`)

`core` is the sans-IO client: it chooses a server, and batches, queues and retries the requests.
`drivers` run it on trio, on asyncio and in threads. `aio` and `blocking` are the facades, and
`facade` reconnects them after a fork. `handshakes` asks servers for their state without a leader,
and `last_reads` caches the results to which deltas apply.

This package imports neither a replica nor a server, so that a short-lived process starts quickly.
"""
