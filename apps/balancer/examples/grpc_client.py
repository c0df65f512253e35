"""gRPC through the load balancer: `balancer.pick()` works with any protocol. It needs grpcio.

Prints:
    before: ['ann', 'bob']
    after ann has stopped: ['bob']
"""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from functools import cache
from typing import Any

import grpc

from catalog import AgentConfig, Service
from catalog.blocking import Agent, open_catalog
from catalog_balancer import Balancer, BalancerConfig, Balancers

channel = cache(grpc.insecure_channel)
"""One channel for each address. A generated stub takes it like any other channel."""


def greet(balancer: Balancer) -> str:
    """Call any instance. The method is idempotent, so it can be retried on another instance."""
    pick = balancer.pick()
    while True:
        with pick as instance:
            try:
                answer: bytes = channel(instance.address).unary_unary("/Greeter/Greet")(b"")
                return answer.decode()
            except grpc.RpcError as error:
                if error.code() is not grpc.StatusCode.UNAVAILABLE:
                    pick.abandon()  # the request is at fault, not the instance
                    raise
                if not pick.retry(error, safe=True):
                    raise


def serve(name: str, agent: Agent) -> Any:
    """Start an instance that responds with its name, and register it."""
    methods = {"Greet": grpc.unary_unary_rpc_method_handler(lambda *_: name.encode())}
    server = grpc.server(
        ThreadPoolExecutor(), [grpc.method_handlers_generic_handler("Greeter", methods)]
    )
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    agent.register(Service("greeter", id=name, port=port))
    return server


with (
    open_catalog(AgentConfig.dev(bind="127.0.0.1:0")) as agent,
    Balancers(agent.address, config=BalancerConfig(policy="round_robin")) as balancers,
):
    ann, bob = serve("ann", agent), serve("bob", agent)
    print("before:", sorted({greet(balancers["greeter"]) for _ in range(10)}))
    ann.stop(0).wait()
    print("after ann has stopped:", sorted({greet(balancers["greeter"]) for _ in range(10)}))
    bob.stop(0).wait()
