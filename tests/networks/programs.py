"""The programs that run on the hosts of `test_networks`: `programs.py FUNCTION ARGUMENT...`."""

import asyncio
import logging
import signal
import sys
import time
from contextlib import suppress

from quorum import ProposalError, blocking
from quorum.batteries import Counter


def keep_writing(counter):
    """Print a line for each write, and for each error."""
    while True:
        try:
            print("wrote", counter.do(Counter.add, 1))
        except ProposalError as error:
            print(type(error).__name__, error)
        time.sleep(0.2)


def server(name, members, secret_file):
    """Run a Raft server, which writes all the time."""
    with blocking.serve(
        Counter(), name=name, data_dir="data", members=members, secret_file=secret_file
    ) as counter:
        keep_writing(counter)


def client(servers, timeout, secret_file):
    """Run a client of Raft servers, which writes all the time."""
    with blocking.connect(
        servers.split(","), timeout=float(timeout), secret_file=secret_file
    ) as counter:
        keep_writing(counter)


def agent(name, bind, secret_file, *join):
    """Run an agent of the registry; the one without a seed is the server."""
    from catalog import AgentConfig  # noqa: PLC0415 - the other programs start faster without it
    from catalog.blocking import open_catalog  # noqa: PLC0415

    role = {"join": join} if join else {"server": True, "bootstrap_expect": 1, "data_dir": "data"}
    with open_catalog(AgentConfig(name, bind=bind, secret_file=secret_file, **role)) as node:
        print("leader:", node.wait_leader())
        signal.pause()


def named_agent(name, role, secret_file):
    """Run an agent that advertises its name, and print where its registry has the service."""
    from catalog import AgentConfig, QuorumError, Service  # noqa: PLC0415
    from catalog.blocking import open_catalog  # noqa: PLC0415

    config = AgentConfig(
        name,
        bind="0.0.0.0:8300",
        advertise=f"{name}.shop:8300",
        join=["ann.shop:8300", "bob.shop:8300"],
        retry_join=90,
        server=role == "server",
        bootstrap_expect=3 if role == "server" else 0,
        data_dir="data",
        secret_file=secret_file,
    )
    with open_catalog(config) as registry:
        while True:
            with suppress(QuorumError):
                registry.register(Service("web", port=80))
                print(
                    "web is at",
                    sorted(instance.address for instance in registry.lookup("web").instances),
                )
            time.sleep(0.5)


def registry_client(address, secret_file):
    """Ask an agent who leads."""
    from catalog.blocking import connect  # noqa: PLC0415

    with connect(address, secret_file=secret_file) as node:
        print("leader:", node.info()["leader"])


def load_balancer(backend):
    """Forward port 7000. SIGHUP closes all connections, as a reload does."""
    writers = []

    async def copy(reader, writer):
        writers.append(writer)
        with suppress(OSError):
            while data := await reader.read(65536):
                writer.write(data)
        writer.close()

    async def forward(reader, writer):
        inner_reader, inner_writer = await asyncio.open_connection(backend, 7000)
        print("forwards")
        await asyncio.gather(copy(reader, inner_writer), copy(inner_reader, writer))

    def reload():
        while writers:
            writers.pop().close()

    async def main():
        asyncio.get_running_loop().add_signal_handler(signal.SIGHUP, reload)
        listener = await asyncio.start_server(forward, port=7000)
        print("listens")
        await listener.serve_forever()

    asyncio.run(main())


if __name__ == "__main__":
    logging.basicConfig(level=logging.WARNING, format="%(message)s")
    globals()[sys.argv[1]](*sys.argv[2:])
