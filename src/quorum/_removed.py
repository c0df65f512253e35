"""Explains what replaces a name that an earlier release exported."""

from typing import NoReturn


def raise_missing(module: str, name: str) -> NoReturn:
    """Raise the error for a name that `quorum`, `quorum.aio` or `quorum.blocking` lacks."""
    if name == "serve_and_connect":
        # `from quorum import ...` would discard the message of an AttributeError.
        raise ImportError(
            f"`serve_and_connect` was removed in quorumkit 0.6. Call `{module}.connect()` instead, "
            f"and let the server start your application, for example: "
            f"`quorum serve shop:Shop --data-dir data -- gunicorn web:app`"
        )
    raise AttributeError(f"module {module!r} has no attribute {name!r}")
