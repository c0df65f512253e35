"""The state machine's interface, and what any machine needs, whatever its commands are.

That is the replicated table of exactly-once sessions, the encoding of results, host-local errors,
the `Moment` of the running command, the identity of its code, and forked children for snapshots.
"""
