"""The caller's side of `do` and `read`, which a replica and a remote client share.

    do -> releases (encodes the call) -> batches -> session -> retry -> a server

`batches` lets calls that arrive together share one log entry. `session` numbers each entry, so that
`retry` can send it again without the risk that it is applied twice. `undo` gives back what a
command has taken for a caller that no longer waits.
"""
