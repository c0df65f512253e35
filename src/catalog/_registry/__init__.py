"""The replicated class of a registry. `quorum` stores, compares, backs up and upgrades it.

    base        `BaseRegistry`, which checks each caller's token
    standard    `Registry`, which adds the parts for services, sessions, keys and coordinates
    calls       what a method knows of its own call: the caller, the moment and the other parts
    indexes     the index of the last change of each topic, for blocking queries

Each part is a class with tables, commands and queries. It has no access to the network or the
clock.
"""
