"""The driver, which runs the Raft core on trio.

    callers -> server -> pending -> loop <-> core         (`quorum._core.raft`)
                                     |-> storage_writer   (`quorum.storage`)
                                     |-> applying         (the state machine)
                                     |-> the link         (`quorum.net`)

`loop` takes the pending events, steps the core, and carries out its effects. `inbox` collects the
events, and `quorum.pending` the requests.

The driver attempts each request once. Retries are handled by `quorum._calls`.
"""
