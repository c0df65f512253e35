"""The rules for calls that clients and replicas share. This package imports no handle.

    session   sequence numbers, with which a retried command is applied once; `open_session`
    retry     which errors are retried, the backoff and the deadline
    throttle  congestion control, which keeps excess calls waiting at their caller
    undo      releases what a command acquired for a caller that has stopped waiting
    protocol  the messages between a client and a replica's service, and the errors in them
    methods   which methods a client may call, and the types of their arguments and results

`aio` and `blocking` have the few helpers that the facades of both handles need.
"""
