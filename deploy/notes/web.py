"""A Flask application whose workers are clients of the server in their container."""

from flask import Flask, Response, abort, request
from notes import Notes

from quorum import ClusterRecovered, ProposalError
from quorum.blocking import connect

notes = connect().open()
app = Flask(__name__)
app.register_error_handler(ProposalError, lambda error: (str(error), 503))
app.register_error_handler(ClusterRecovered, lambda error: (str(error), 503))


@app.put("/notes/<key>")
def put(key: str) -> str:
    """Respond once a majority has stored the note."""
    notes.do(Notes.put, key, request.get_data(as_text=True))
    return ""


@app.get("/notes/<key>")
def get(key: str) -> Response:
    """Return the latest text, whichever pod stored it."""
    if (text := notes.read(Notes.get, key)) is None:
        abort(404)
    return Response(text, mimetype="text/plain")


@app.get("/ready")
def ready() -> Response:
    """Pass the readiness probe only if both this application and its server work."""
    return Response(status=200 if notes.is_ready() else 503)
