"""The client as a sans-IO state machine that reads no clock. Start reading at `client`.

`client` retries each request until it gets a response or times out. It uses the other modules:

    pool        the connections, and which of them gets the requests
    queues      the requests that wait, and their retries
    output      the effects and the timer that the driver gets
    requests    the calls of the application, and the requests that carry them
    connection  the bytes of one connection: TLS, frames, the handshake and keepalives
    choice      when to dial, and which server
    cluster     what a client knows about its cluster, whichever driver it uses
"""
