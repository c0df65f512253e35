"""The replicated state machine of the catalog: its state is a function of the log.

    registry        `Registry`, which applies log entries and answers reads
    tables          all tables together, and the effects of a command in several of them
    access          tokens, policies and roles
    records         nodes
    services        services and checks
    keys            keys and values
    sessions        sessions
    locks           the rules for keys that sessions hold
    queries         prepared queries
    coordinates     network coordinates
    history         the latest changes of services, for subscribers
    timeline        the history for people; `causes` describes its events
    transactions    several steps that are carried out together, or not at all
    reads           the results of all read requests
    snapshot        the format of snapshots; `sharing` saves memory while they are read
    restore         replacing the whole state by a snapshot, through the log
    watch           notifications for readers that wait

Replicas that applied the same entries have equal snapshots, byte for byte. So nothing here uses a
clock, random numbers or the order of a set, and `apply` never raises: a refused command returns a
refusal. Time is that of the stamps which the leader gives to entries (`Entries.stamps`, in ms).
The same holds across versions: a limit that changes the effect of an entry must never be changed.

Each change has the index of its log entry. A reader that waits for news keeps the index of its
result, waits until `drain` names one of its topics, reads again, and compares the indexes.
"""
