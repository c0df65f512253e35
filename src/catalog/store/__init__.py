"""The replicated store: the state machine of a registry. It knows no feature.

    table           `Table` and `Rows`: rows by key, with secondary indexes
    content         `Store` as features see it, and what it asks of each table
    topics          the names by which readers select rows
    changes         the latest changes of a table, for subscribers
    command         `Command`, `Refuse`, and the result `Applied`
    transactions    `Batch` and `Transaction`
    query           `Query`, and the options of all reads
    write           the request that carries a command, and the format of log entries
    schema          the tables, commands and queries of all features together
    store           `ReplicatedStore`, which applies log entries and runs queries
    versions        the versions of features, for rolling upgrades
    watchers        notifications for readers that wait
    snapshot        the format of snapshots; `restore` and `snapshot_requests` serve operators
    replica         a server's store together with its Raft server

Replicas that applied the same entries have equal snapshots, byte for byte. So no command uses a
clock, random numbers or the order of a set. Time is that of the stamps which the leader gives to
entries (`Store.clock`). The same holds across releases: a change to the effect of an entry needs a
new version of its feature.

Each change has the index of its log entry. A reader that waits for a change keeps the index of its
last result. When one of the topics that it has read changes, it reads again, and returns the new
result if its index is higher.
"""
