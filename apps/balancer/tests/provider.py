"""An ASGI application for real servers. It logs each POST, to show repeated ones."""

import asyncio
import os
import signal
import time

from catalog import Service, TtlCheck
from catalog_balancer import Registered


async def answer(scope, receive, send):
    assert scope["type"] == "http", "there is no lifespan"
    body = (await receive())["body"]
    if scope["method"] == "POST":
        log = os.open(os.environ["POSTS"], os.O_WRONLY | os.O_APPEND | os.O_CREAT)
        os.write(log, body + b"\n")
        os.close(log)
    if scope["path"] == "/fork" and not os.fork():
        time.sleep(600)  # noqa: ASYNC251 - the child must not run the loop
        os._exit(0)
    if scope["path"] == "/stream":
        await send({"type": "http.response.start", "status": 200, "headers": []})
        await send({"type": "http.response.body", "body": b"hello", "more_body": True})
        await asyncio.Event().wait()
    if scope["path"].startswith("/handle/"):
        number = signal.Signals[scope["path"].removeprefix("/handle/")]
        asyncio.get_running_loop().add_signal_handler(number, os._exit, 7)
    port = os.environ["PORT"].encode() if scope["path"] == "/" else b"%d" % os.getpid()
    headers = [(b"content-length", b"%d" % len(port))]
    await send({"type": "http.response.start", "status": 200, "headers": headers})
    await asyncio.sleep(0.005)  # so that processes also die between the headers and the body
    await send({"type": "http.response.body", "body": port})


def app():
    checks = [TtlCheck(float(os.environ["TTL"]))] if "TTL" in os.environ else []
    port = int(os.environ.get("MAPPED_PORT") or os.environ["PORT"])
    service = Service("web", port=port, checks=checks)
    if "DRAIN" in os.environ:
        return Registered(answer, service, drain=float(os.environ["DRAIN"]))
    return Registered(answer, service)
