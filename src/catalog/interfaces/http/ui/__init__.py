"""The web page at `/ui/`: static files that use only the public HTTP API.

app.js       the frame: navigation, token, and the notice about outdated data
api.js       requests, and blocking queries that reconnect
causes.js    relates problems and events to their causes
parts.js     small components that several views use
cluster.js, map.js, services.js, history.js, keys.js, editor.js    the views
vendor/      Preact and htm, unchanged, with their licences
"""

from __future__ import annotations

from pathlib import Path
from typing import Final
from zlib import crc32

from starlette.requests import Request
from starlette.responses import RedirectResponse, Response
from starlette.routing import Route

__all__ = ["page_routes"]

TYPES: Final = {
    ".html": "text/html",
    ".css": "text/css",
    ".js": "text/javascript",
    ".svg": "image/svg+xml",
}
HEADERS: Final = {
    "Content-Security-Policy": (
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; "
        "connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
        "require-trusted-types-for 'script'"
    ),
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "same-origin",
    "Cache-Control": "no-cache",
}


def page_routes(*, enabled: bool) -> list[Route]:
    """Return a route for each file of the page, or one that says how to enable it."""
    if not enabled:
        text = "The web page is disabled. Start the agent with --ui, or set ui = true."
        return [Route("/ui{rest:path}", Response(text, 404, media_type="text/plain"))]
    folder = Path(__file__).parent
    files = [path for path in sorted(folder.rglob("*")) if path.suffix in TYPES]
    return [
        Route("/ui", RedirectResponse("ui/")),
        _file("/ui/", folder / "index.html"),
        *(_file(f"/ui/{path.relative_to(folder).as_posix()}", path) for path in files),
    ]


def _file(address: str, path: Path) -> Route:
    """Serve a file from memory, so that the page also works when the disk does not."""
    content = path.read_bytes()
    headers = {**HEADERS, "ETag": f'"{crc32(content):x}"'}

    async def respond(request: Request) -> Response:
        if request.headers.get("if-none-match") == headers["ETag"]:
            return Response(status_code=304, headers=headers)
        return Response(content, headers=headers, media_type=TYPES[path.suffix])

    return Route(address, respond)
