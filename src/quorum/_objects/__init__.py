"""Replicated objects: the state machine that applies the `@command` methods of a user's class.

It also has `Table`, guards, migrations, the object's snapshots, and the formats of batches, of
failures and of the deltas of rows. Nothing here waits for a server or uses the network.
"""
