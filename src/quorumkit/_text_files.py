"""Reads the text files that users write: secrets, tokens and settings."""

from __future__ import annotations

from codecs import BOM_UTF16_LE
from pathlib import Path


def read_text_file(file: str | Path, *, errors: str = "strict") -> str:
    """Read UTF-8 with or without a byte order mark, or the UTF-16 of Windows PowerShell's `>`.

    Raises `OSError` or `UnicodeDecodeError`; `errors` is as for `bytes.decode`.
    """
    data = Path(file).read_bytes()
    return data.decode("utf-16" if data.startswith(BOM_UTF16_LE) else "utf-8-sig", errors)
