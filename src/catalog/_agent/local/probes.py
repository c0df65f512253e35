"""Health check probes: what each type of check does, and how it interprets the response.

The caller enforces the timeout. A cancelled probe leaves no connection or process behind. Each
probe opens a fresh connection, because a check must notice when a service stops accepting them.

HTTP and gRPC checks need `httpx` (`pip install quorumkit[checks]`). Without it they are critical,
and their output says so.
"""

from __future__ import annotations

import os
import subprocess
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from http import HTTPStatus
from http.cookiejar import DefaultCookiePolicy
from typing import TYPE_CHECKING, Any, Final, TypeAlias

import trio

from catalog._registry.services.checks import (
    GrpcCheck,
    HttpCheck,
    Probe,
    ScriptCheck,
    Status,
    TcpCheck,
    UdpCheck,
)
from catalog._registry.services.credentials import public_url
from catalog.errors import ConfigError
from catalog.limits import OUTPUT_CHARS_MAX
from quorumkit._errors import first_error
from quorumkit._net.addresses import parse_address
from quorumkit._system import IS_WINDOWS, describe_errno, end_process_group

if TYPE_CHECKING:
    import httpx

Result: TypeAlias = tuple[Status, str]

CAUSES_MAX: Final = 8
"""The number of chained exceptions that are searched for the system's reason."""
REDIRECTS_MAX: Final = 10
SILENCE_SECONDS: Final = 1.0
"""The time to wait for an answer to a datagram. A missing answer is not an error."""
SERVING: Final = 1
"""The status `SERVING` of gRPC's health protocol."""
GRPC_NAME_BYTES_MAX: Final = 127
"""A gRPC service name is truncated to this size, so that its length is a varint of one byte."""
GRPC_UNCOMPRESSED: Final = b"\x00"
"""The first byte of a gRPC frame whose message is not compressed."""
GRPC_LENGTH_BYTES: Final = 4
"""The size of the message length, which follows that byte."""
GRPC_SERVICE_TAG: Final = b"\x0a"
"""The Protobuf tag of `HealthCheckRequest.service`: field 1, length-delimited."""
GRPC_STATUS_TAG: Final = b"\x08"
"""The Protobuf tag of `HealthCheckResponse.status`: field 1, a varint."""
CLOSE_SECONDS: Final = 1.0
"""The longest wait for the HTTP clients to close."""
SCRIPT_STATUSES: Final = {0: Status.PASSING, 1: Status.WARNING}
"""The status of a script check by exit status. Any other is critical."""


class Clients:
    """HTTP clients by their settings, made when they are first needed.

    They share nothing but TLS settings between probes: neither connections nor cookies.
    """

    def __init__(self) -> None:
        self._clients: dict[tuple[bool, bool], httpx.AsyncClient] = {}

    def get(self, *, verify: bool, http2: bool = False) -> httpx.AsyncClient:
        """Return a client; raise `ImportError` if httpx or its HTTP/2 part is not installed."""
        import httpx  # noqa: PLC0415 - an extra

        settings = verify, http2
        if settings not in self._clients:
            client = httpx.AsyncClient(
                trust_env=False,  # the environment's proxies are not for local services
                max_redirects=REDIRECTS_MAX,
                timeout=None,  # noqa: S113 - the caller limits the time
                limits=httpx.Limits(max_connections=None, max_keepalive_connections=0),
                verify=verify,
                http1=not http2,
                http2=http2,
                event_hooks={"request": [_drop_custom_headers]},
            )
            reject_all_cookies = DefaultCookiePolicy(allowed_domains=())
            client.cookies.jar.set_policy(reject_all_cookies)
            self._clients[settings] = client
        return self._clients[settings]

    @asynccontextmanager
    async def closing(self) -> AsyncIterator[None]:
        """Close all clients at the end of the block."""
        try:
            yield
        finally:
            with trio.move_on_after(CLOSE_SECONDS, shield=True):
                for client in self._clients.values():
                    await client.aclose()


async def _drop_custom_headers(request: httpx.Request) -> None:
    """Remove a check's headers after a redirect to another host or port, or from HTTPS to HTTP."""
    check = request.extensions.get("check")
    if check is None:
        return
    target = request.url
    original = request.url.join(check.url)
    is_downgrade = target.scheme not in (original.scheme, "https")
    is_other_server = target.netloc != original.netloc
    if is_other_server or is_downgrade:
        for name in dict(check.headers):
            is_managed_by_httpx = name.lower() in ("host", "content-length")
            if not is_managed_by_httpx:
                request.headers.pop(name, None)


async def http(check: HttpCheck, clients: Clients) -> Result:
    """Make a request: 2xx passes, 429 warns, anything else is critical."""
    target = f"{check.method} {public_url(check.url)}"
    try:
        import httpx  # noqa: PLC0415 - an extra

        client = clients.get(verify=not check.tls_skip_verify)
    except ImportError:
        await trio.lowlevel.checkpoint()
        return Status.CRITICAL, "HTTP checks need httpx: pip install 'quorumkit[checks]'"
    try:
        async with client.stream(
            check.method,
            check.url,
            headers=dict(check.headers),
            content=check.body or None,
            follow_redirects=check.follow_redirects,
            extensions={"sni_hostname": check.tls_server_name or None, "check": check},
        ) as response:
            body = await _read_body_prefix(response)
    except (httpx.HTTPError, httpx.InvalidURL, ValueError) as error:
        return Status.CRITICAL, f"{target}: {_describe_error(error)}"
    text = body.decode(errors="replace")
    output = f"{target}: {response.status_code} {response.reason_phrase}: {text}"
    return _status_of_response(response), output


def _status_of_response(response: httpx.Response) -> Status:
    """Return the status of an HTTP check that has received this response."""
    if response.status_code == HTTPStatus.TOO_MANY_REQUESTS:
        return Status.WARNING  # as in Consul: the service is running, but overloaded
    return Status.PASSING if response.is_success else Status.CRITICAL


async def _read_body_prefix(response: httpx.Response) -> bytes:
    """Return the first `OUTPUT_CHARS_MAX` bytes of a response's body."""
    data = bytearray()
    with trio.CancelScope() as scope:
        async for chunk in response.aiter_bytes():
            data += chunk
            if len(data) >= OUTPUT_CHARS_MAX:
                scope.cancel()  # unlike `break`, this ends all of httpx's generators in order
    return bytes(data[:OUTPUT_CHARS_MAX])


async def grpc(check: GrpcCheck, clients: Clients) -> Result:
    """Call the standard gRPC health service: SERVING passes, anything else is critical."""
    address, _, service = check.address.partition("/")
    target = f"gRPC check {check.address}"
    try:
        import httpx  # noqa: PLC0415 - an extra

        client = clients.get(verify=not check.tls_skip_verify, http2=True)
    except ImportError:
        await trio.lowlevel.checkpoint()
        return Status.CRITICAL, "gRPC checks need httpx and h2: pip install 'quorumkit[checks]'"
    scheme = "https" if check.tls else "http"
    try:
        async with client.stream(
            "POST",
            f"{scheme}://{address}/grpc.health.v1.Health/Check",
            headers={"content-type": "application/grpc", "te": "trailers"},
            content=_encode_grpc_request(service),
            extensions={"sni_hostname": check.tls_server_name or None},
        ) as response:
            body = await _read_body_prefix(response)
    except (httpx.HTTPError, httpx.InvalidURL, ValueError) as error:
        return Status.CRITICAL, f"{target}: {_describe_error(error)}"
    return _interpret_grpc_response(response, body, target)


def _interpret_grpc_response(response: httpx.Response, body: bytes, target: str) -> Result:
    """Return the result of a gRPC check. `target` names the check in the output."""
    is_http_ok = response.status_code == HTTPStatus.OK
    state = _decode_grpc_state(body) if is_http_ok else None
    if state is None:
        reason = (
            response.headers.get("grpc-message")
            or response.headers.get("grpc-status")
            or f"HTTP {response.status_code}"
        )
        return Status.CRITICAL, f"{target}: no state; {reason}"
    status = Status.PASSING if state == SERVING else Status.CRITICAL
    return status, f"{target}: state {state}"


def _encode_grpc_request(service: str) -> bytes:
    """Return a `HealthCheckRequest` in a gRPC frame. An empty name asks about the whole server."""
    name = service.encode()[:GRPC_NAME_BYTES_MAX]
    message = b""  # Protobuf omits a field whose string is empty
    if name:
        message = GRPC_SERVICE_TAG + bytes([len(name)]) + name
    length = len(message).to_bytes(GRPC_LENGTH_BYTES, "big")
    return GRPC_UNCOMPRESSED + length + message


def _decode_grpc_state(frame: bytes) -> int | None:
    """Return the state in a `HealthCheckResponse`, or `None` if the frame has none."""
    if not frame.startswith(GRPC_UNCOMPRESSED):
        return None
    message = frame[len(GRPC_UNCOMPRESSED) + GRPC_LENGTH_BYTES :]
    if not message.startswith(GRPC_STATUS_TAG):
        return None
    varint = message.removeprefix(GRPC_STATUS_TAG)
    return varint[0] if varint else None  # every state fits into one byte


async def tcp(address: str) -> Result:
    """Open a TCP connection and close it again: critical if it cannot be opened."""
    try:
        host, port = parse_address(address)
        stream = await trio.open_tcp_stream(host, port)
    except (ConfigError, OSError, UnicodeError) as error:
        return Status.CRITICAL, f"connect to {address}: {_describe_error(error)}"
    await trio.aclose_forcefully(stream)
    return Status.PASSING, f"connect to {address}: success"


def _describe_error(error: BaseException) -> str:
    """Return an error's message. If a `ConnectionError` caused it, add that error's errno text."""
    text = str(error) or type(error).__name__
    for _ in range(CAUSES_MAX):
        if isinstance(error, ConnectionError) and error.errno:
            return f"{text} ({describe_errno(error.errno)})"
        cause = error.__cause__ or error.__context__
        error = first_error(cause or error)  # an exception group may have members, but no cause
    return text


async def udp(address: str, seconds: float) -> Result:
    """Send an empty datagram: critical if the host answers that the port is closed.

    The check passes if no answer arrives within `seconds`, or `SILENCE_SECONDS` if that is shorter.
    """
    try:
        host, port = parse_address(address)
        candidates = await trio.socket.getaddrinfo(host, port, type=trio.socket.SOCK_DGRAM)
        family, kind, protocol, _, socket_address = candidates[0]
        with trio.socket.socket(family, kind, protocol) as socket:
            await socket.connect(socket_address)
            await socket.send(b"")
            with trio.move_on_after(min(SILENCE_SECONDS, seconds)):
                await socket.recv(1)
    except (ConfigError, OSError, UnicodeError) as error:
        return Status.CRITICAL, f"datagram to {address}: {error}"
    return Status.PASSING, f"datagram to {address}: success"


async def script(args: tuple[str, ...]) -> Result:
    """Run a program: exit status 0 passes, 1 warns, any other is critical.

    The result is available as soon as the program itself exits. Processes that it started in the
    background keep running, even if they still have its output open.
    """
    if IS_WINDOWS:
        return Status.CRITICAL, "script checks do not run on Windows: use an HTTP or a TTL check"
    try:
        process = await trio.lowlevel.open_process(
            list(args),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )
    except (OSError, ValueError) as error:
        return Status.CRITICAL, f"cannot run {args[0]}: {error}"
    has_exited = False
    try:
        async with _capture_output(process) as output:
            exit_code = await process.wait()
            has_exited = True
    finally:
        if not has_exited:  # the probe was cancelled, usually by its timeout
            await _kill(process)
    status = SCRIPT_STATUSES.get(exit_code, Status.CRITICAL)
    return status, output.decode(errors="replace")


async def _kill(process: trio.Process) -> None:
    """Kill a process and its process group. Wait for it to exit, even if this task is cancelled."""
    end_process_group(process.pid, force=True)
    with trio.CancelScope(shield=True):
        await process.wait()


@asynccontextmanager
async def _capture_output(process: trio.Process) -> AsyncIterator[bytearray]:
    """Collect the beginning of a process's output in the yielded buffer, then close the pipe.

    This does not wait for end-of-file, because background processes may keep the pipe open.
    """
    stdout: Any = process.stdout
    output = bytearray()
    async with stdout:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_read, stdout, output)
            yield output
            nursery.cancel_scope.cancel()
        _read_rest(stdout.fileno(), output)


async def _read(stream: trio.abc.ReceiveStream, output: bytearray) -> None:
    """Append the beginning of a stream to `output`, and discard the rest."""
    async for chunk in stream:
        room = OUTPUT_CHARS_MAX - len(output)
        output += chunk[:room]


def _read_rest(descriptor: int, output: bytearray) -> None:
    """Append what a program wrote just before it exited, without waiting for more."""
    with suppress(BlockingIOError):
        while len(output) < OUTPUT_CHARS_MAX:
            chunk = os.read(descriptor, OUTPUT_CHARS_MAX)
            if not chunk:
                break
            room = OUTPUT_CHARS_MAX - len(output)
            output += chunk[:room]


PROBES: Final[Mapping[type[Probe], Callable[[Any, Clients], Awaitable[Result]]]] = {
    HttpCheck: http,
    TcpCheck: lambda check, _: tcp(check.address),
    UdpCheck: lambda check, _: udp(check.address, check.timeout / 2),
    GrpcCheck: grpc,
    ScriptCheck: lambda check, _: script(check.args),
}
"""The function that runs each type of check."""
