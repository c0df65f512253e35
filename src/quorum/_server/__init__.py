"""`Server` and `open_server`: the driver, which runs the Raft core on trio, for commands of bytes.

    callers -> server -> pending -> loop <-> core         (`quorum._core.raft`)
                                     |-> storage_writer   (`quorum.storage`)
                                     |-> applying         (the state machine)
                                     |-> the link         (`quorum.net`)

`loop` takes the pending events, steps the core, and carries out its effects. `inbox` collects the
events, and `quorum.pending` the requests.

`applying` applies entries, and takes snapshots and digests. `startup` loads the storage, and
`lifecycle` handles restarts, recoveries, upgrades, address changes and shutdown. `aio` and
`blocking` are the facades.

This package imports nothing of replicated objects (`quorum._objects`). It attempts each request
once, and leaves retries to `quorum._calls`.
"""
