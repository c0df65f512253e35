"""A parser for HCL 1, the language of Consul's policies, and for JSON.

Both become the same tree, as do all spellings of a block: `a "b" { c = "d" }`,
`a = { b = { c = "d" } }` and `{"a": [{"b": [{"c": "d"}]}]}`. A name may occur several times.
Commas between settings are optional. Policies have no use for numbers, so they are not read.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from typing import Final, TypeAlias

from attrs import frozen

DEPTH_MAX: Final = 16
"""The maximum nesting depth of blocks and lists."""

TOKEN: Final = re.compile(
    r"""(?P<space> \s+ | (?:\#|//)[^\n]* | /\*.*?\*/ )
      | (?P<text> "(?: \$\{[^{}\n]*+\} | \\. | [^"\\\n] )*+" )
      | <<-?(?P<delimiter>\w+)\r?\n (?P<heredoc>.*?) ^[ \t]*(?P=delimiter)\r?$
      | (?P<word> [^\W\d][\w.-]* )
      | (?P<sign> [{}\[\]=:,] )""",
    re.VERBOSE | re.DOTALL | re.MULTILINE,
)
ESCAPE: Final = re.compile(rb"\\(x[0-9a-fA-F]{2}|[0-3][0-7]{2}|u\w{4}|U\w{8}|.)")
SIMPLE_ESCAPES: Final = dict(zip(b'abfnrtv\\"', b'\a\b\f\n\r\t\v\\"', strict=True))
"""The byte for which each letter stands after a backslash."""
QUOTED_CHARS_MAX: Final = 40
"""The number of characters of a token that an error message shows."""
UNKNOWN_CHARS_MAX: Final = 10
"""The number of characters that an error message shows of text that matches no token."""

Value: TypeAlias = "str | tuple[Setting, ...]"


@frozen
class Setting:
    """A name with either a string value or a nested block of settings."""

    name: str
    value: Value
    line: int


@frozen
class _Token:
    kind: str
    """`text`, `word`, `end`, or the sign itself."""
    value: str
    line: int


def read_settings(text: str) -> tuple[Setting, ...]:
    """Parse settings from a string; on an error, raise `ValueError` with the line number."""
    return _Reader(text).read()


class _Reader:
    """A recursive descent parser with one token of lookahead."""

    def __init__(self, text: str) -> None:
        self._is_json = text.lstrip().startswith("{")
        self._tokens = self._tokenize(text)
        self._next = next(self._tokens)

    def read(self) -> tuple[Setting, ...]:
        """Parse the whole text. JSON has braces around its settings, and HCL has none."""
        if not self._is_json:
            return self._parse_block("end", depth=0)
        self._expect("{")
        settings = self._parse_block("}", depth=0)
        self._expect("end")
        return settings

    def _parse_block(self, closing: str, depth: int) -> tuple[Setting, ...]:
        """Parse settings up to and including the token of the kind `closing`."""
        settings = []
        while not self._accept(closing):
            settings.append(self._parse_setting(depth))
            self._accept(",")
        return tuple(settings)

    def _parse_setting(self, depth: int) -> Setting:
        """Parse a name with its value. `depth` is the number of enclosing blocks."""
        name = self._expect("text", "word")
        if depth > DEPTH_MAX:
            raise self._syntax_error(name.line, "too many levels")
        assignment_sign = ":" if self._is_json else "="
        is_assignment = self._accept(assignment_sign)
        if is_assignment or self._next.kind == "{":
            return Setting(name.value, self._parse_value(depth + 1), name.line)
        # Another name follows: `a "b" { ... }` is short for `a { b { ... } }`.
        nested = self._parse_setting(depth + 1)
        return Setting(name.value, (nested,), name.line)

    def _parse_value(self, depth: int) -> Value:
        """Parse a string, a block, or a list of blocks."""
        first = self._expect("text", "{", "[")
        if first.kind == "text":
            return first.value
        if first.kind == "{":
            return self._parse_block("}", depth)
        return self._parse_list(depth)

    def _parse_list(self, depth: int) -> tuple[Setting, ...]:
        """Parse a list of blocks up to and including its `]`, and merge them into one block."""
        settings: list[Setting] = []
        while not self._accept("]"):
            self._expect("{")
            settings += self._parse_block("}", depth)
            self._accept(",")
        return tuple(settings)

    def _accept(self, kind: str) -> bool:
        """Consume the next token if it is of this kind, and return whether it was."""
        if self._next.kind != kind:
            return False
        self._expect(kind)
        return True

    def _expect(self, *kinds: str) -> _Token:
        """Consume and return the next token, which must be of one of these kinds."""
        token = self._next
        if token.kind not in kinds:
            found = "end" if token.kind == "end" else repr(token.value[:QUOTED_CHARS_MAX])
            raise self._syntax_error(token.line, f"unexpected {found}")
        self._next = next(self._tokens, token)  # the `end` token repeats forever
        return token

    def _tokenize(self, text: str) -> Iterator[_Token]:
        """Yield the tokens, followed by an `end` token. Skip white space and comments."""
        position = 0
        line = 1
        while position < len(text):
            token_match = TOKEN.match(text, position)
            if token_match is None:
                excerpt = text[position : position + UNKNOWN_CHARS_MAX]
                raise self._syntax_error(line, f"unexpected {excerpt!r}")
            source = token_match[0]
            if token_match["text"]:
                yield _Token("text", self._unquote(source, line), line)
            elif token_match["delimiter"]:
                yield _Token("text", token_match["heredoc"], line)
            elif token_match["word"]:
                yield _Token("word", source, line)
            elif token_match["sign"]:
                yield _Token(kind=source, value=source, line=line)
            position = token_match.end()
            line += source.count("\n")
        yield _Token("end", "", line)

    def _unquote(self, quoted: str, line: int) -> str:
        """Remove the quotes around a string, and replace its escapes."""
        try:
            if self._is_json:
                return str(json.loads(quoted))
            return _replace_escapes(quoted[1:-1])
        except (KeyError, ValueError, OverflowError):
            excerpt = quoted[:QUOTED_CHARS_MAX]
            raise self._syntax_error(line, f"invalid escape in {excerpt}") from None

    def _syntax_error(self, line: int, problem: str) -> ValueError:
        language = "JSON" if self._is_json else "HCL"
        return ValueError(f"line {line}: the rules are not valid {language}: {problem}")


def _replace_escapes(escaped: str) -> str:
    """Replace the escapes in an HCL string. They can denote single bytes, so work on UTF-8."""
    unescaped = ESCAPE.sub(_unescape, escaped.encode())
    text = unescaped.decode(errors="surrogatepass")
    # A JSON encoder may have written surrogate pairs. The round trip through UTF-16 joins them.
    return text.encode("utf-16", "surrogatepass").decode("utf-16")


def _unescape(escape: re.Match[bytes]) -> bytes:
    """Return the bytes for a one-letter, Unicode, hexadecimal or octal escape."""
    code = escape[1]  # without the backslash
    if len(code) == 1:
        byte = SIMPLE_ESCAPES[ord(code)]
        return bytes([byte])
    if code.startswith((b"u", b"U")):
        code_point = int(code[1:], base=16)
        return chr(code_point).encode(errors="surrogatepass")
    if code.startswith(b"x"):
        return bytes([int(code[1:], base=16)])
    return bytes([int(code, base=8)])
