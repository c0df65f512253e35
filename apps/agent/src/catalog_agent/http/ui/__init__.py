"""The web UI at `/ui/`: static files that use only the public HTTP API.

app.js       the frame: navigation, token, and the notice about outdated data
api.js       requests, and blocking queries that reconnect
causes.js    relates problems and events to their causes
parts.js     small components that several views use
cluster.js, map.js, services.js, history.js, keys.js, editor.js, tables.js    the views
vendor/      Preact and htm, unchanged, with their licences
"""

from __future__ import annotations

from pathlib import Path
from typing import Final
from zlib import crc32

from catalog_agent.http.errors import HttpError
from catalog_agent.http.responses import TEXT, Response, Scope, error_response

__all__ = ["Pages"]

TYPES: Final = {
    ".html": b"text/html; charset=utf-8",
    ".css": b"text/css; charset=utf-8",
    ".js": b"text/javascript; charset=utf-8",
    ".svg": b"image/svg+xml",
}
HEADERS: Final = {
    b"content-security-policy": (
        b"default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; "
        b"connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
        b"require-trusted-types-for 'script'"
    ),
    b"x-content-type-options": b"nosniff",
    b"referrer-policy": b"same-origin",
    b"cache-control": b"no-cache",
}
DISABLED: Final = b"The web page is disabled. Start the agent with --ui, or set ui = true."


class Pages:
    """Serves all paths outside the API from memory, so the page works even if the disk fails."""

    def __init__(self, *, enabled: bool) -> None:
        self._files: dict[str, tuple[bytes, bytes, bytes]] = {}
        """The content, the type and the ETag for each path."""
        folder = Path(__file__).parent
        for file in folder.rglob("*") if enabled else ():
            if file.suffix in TYPES:
                content = file.read_bytes()
                path = f"/ui/{file.relative_to(folder).as_posix()}"
                self._files[path] = content, TYPES[file.suffix], b'"%x"' % crc32(content)

    def respond(self, path: str, scope: Scope) -> Response:
        """Return the response to a request for a path."""
        if self._files and path in ("/", "/ui"):
            return Response(status=307, headers={b"location": b"ui/"})
        if path == "/":  # health checks use this path
            return Response(b"Consul Agent: UI disabled.", media_type=TEXT)
        if not self._files and path.startswith("/ui"):
            return Response(DISABLED, 404, media_type=TEXT)
        if (file := self._files.get("/ui/index.html" if path == "/ui/" else path)) is None:
            return error_response(HttpError(404, "Invalid URL path: not a recognized endpoint"))
        if scope["method"] not in ("GET", "HEAD"):
            return Response(status=405, headers={b"allow": b"GET,HEAD"})
        content, media_type, tag = file
        headers = {**HEADERS, b"etag": tag}
        if dict(scope["headers"]).get(b"if-none-match") == tag:
            return Response(status=304, headers=headers)
        return Response(content, 200, headers, media_type)
