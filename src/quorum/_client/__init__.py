"""Clients that are not cluster members.

    client -> driver -> core -> TCP (`quorum.net._client_port`) -> service -> server

`core` is the complete sans-IO client, and `drivers` run it on trio, on asyncio and in threads.
`protocol` defines the messages. `methods` converts arguments and results.
"""
