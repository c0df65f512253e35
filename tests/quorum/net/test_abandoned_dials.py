"""A client dials several servers, and hangs up on all but the fastest."""

import socket

from quorum.batteries import Counter
from quorum.blocking import serve
from quorumkit import free_ports


def test_a_caller_that_sends_nothing_is_not_logged(tmp_path, caplog):
    (port,) = free_ports(1)
    with (
        serve(Counter(), directory=tmp_path, listen=f"127.0.0.1:{port}"),
        socket.create_connection(("127.0.0.1", port), timeout=60) as caller,
    ):
        caller.shutdown(socket.SHUT_WR)
        assert b"" == caller.recv(1)

    assert "stranger" not in caplog.text
