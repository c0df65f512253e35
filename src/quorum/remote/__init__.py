"""Clients that are not cluster members.

client -> channel -> TCP (`quorum.net.client_port`) -> service -> server

`protocol` defines the messages. `methods` converts arguments and results.
"""
