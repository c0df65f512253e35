"""The driver, which runs the Raft core on trio.

    callers -> server -> pending -> loop <-> core         (`quorum._core.raft`)
                                     |-> storage_writer   (`quorum.storage`)
                                     |-> applier          (the state machine)
                                     |-> the link         (`quorum.net`)

`loop` takes the events that have happened, steps the core, and carries out its effects. `inbox`
collects the events, and `quorum.pending` the requests.

The driver makes one attempt for each request. `quorum._calls` repeats requests that have failed.
"""
