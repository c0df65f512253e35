"""`do`, `read` and `watch` on a server. A remote client has its own batches and retries.

    do -> releases (encodes the call) -> batches -> session -> retry -> a server

`batches` lets calls that arrive together share one log entry. `session` numbers each entry, so that
`retry` can resend it without the risk of applying it twice. `undo` releases whatever a command
acquired for a caller that has stopped waiting.
"""
