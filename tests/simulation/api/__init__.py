"""A simulation of `quorum`'s public API under faults and the procedures of operators.

The production code runs unchanged, from `open_replica` and `connect` down to the journal and the
frames of `TcpLinks`. Only the clock, the sockets and the disks are simulated.

    network      TCP connections that can be slow, cut and reset
    hosts        a server's machine: its disk, its process and its supervisor
    application  the replicated class, in two releases
    workload     what the callers do
    checks       the guarantees, as the callers and operators can observe them
    availability when the cluster must answer
    procedures   what the operators do; `bug_fix` and `catching_up` have two longer ones
    faults       what goes wrong meanwhile
    world, run   one run, which its seed determines
"""
