"""Consul's HTTP API in front of a catalog: an adapter without registry logic of its own.

For every request:

    server       ports, TLS, and limits on the number of connections
    connection   one connection: passes its requests to an ASGI app, with timeouts
    parser       the requests in a connection's bytes, by httptools
    unix_socket  a socket with an owner and a mode
    guard        checks of `Host` and `Origin`, and the limits of `rate_limits`
    settings     the settings of all these
    app          the routes, one line each, and the way to their handlers
    endpoint     a request as its handler sees it
    options      parameters that all reads share: consistency, blocking, filter
    registry     the options and headers of reads, and the results of conditional writes
    errors       the status and text for each exception
    responses    JSON, headers and errors as Consul's clients expect them

JSON:

    to_json      the registry's values as Consul's JSON objects: one function for each type
    encodings    a cache of such JSON, so that a value is encoded once per change
    from_json    services, nodes and checks from such objects
    bodies       the bodies of requests, with keys in any case and limited sizes
    field_names  the fields that each object in a request may have
    durations    Go's notation of durations
    acl_json     tokens, policies and roles as JSON, and back

The other modules are the handlers, named after the parts of the API: kv, session, health and so on.
`agent_admin` handles the cluster-related `agent/` endpoints, and `disabled` the unsupported
features.
"""
