"""A client as a state machine that does no I/O and reads no clock. Begin with `client`.

`client` sends each request until it has an answer or its time is over. It uses the other modules:

    requests    the calls of the application, and the requests that carry them
    session     the sequence numbers with which a repeated write is applied once
    connection  the bytes of one connection: TLS, frames, the handshake and keepalives
    choice      when to dial, and which server
    cluster     what a client knows about its cluster, whichever driver it uses
"""
