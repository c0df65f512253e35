r"""Filter expressions: `Service.Meta.env == "prod" and "v2" in Service.Tags`.

This is the language of Consul's `?filter=` parameter (go-bexpr 0.1.2). An expression is parsed once
and applied to any number of plain values: dicts, lists, strings and numbers. Its grammar:

    or       := and ("or" and)*
    and      := not ("and" not)*
    not      := "not" not | "(" or ")" | match
    match    := selector ("==" | "!=" | ["not"] "contains" | ["not"] "matches") value
              | value ["not"] "in" selector
              | selector "is" ["not"] "empty"
    selector := name ("." name | "[" text "]")*
    value    := "text" | `text` | number | name ("." name)*

A selector that passes through a list means any of its elements: `Checks.Status == "critical"`
accepts an instance with at least one critical check. So does `!=`: use `not` to say "none".
A key that a map does not have is unequal to every value.

`parse_filter` takes a description of the values' fields. With it, an unknown field or an operator
that does not fit the field's type is an error rather than a filter that matches nothing.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final, TypeAlias

from attrs import define, frozen

from catalog_agent.patterns import Pattern

EXPRESSION_CHARS_MAX: Final = 4096
DEPTH_MAX: Final = 32
"""Levels of `not` and parentheses."""
PATTERNS_MAX: Final = 32
"""Regular expressions in one filter; they are compiled before the token is checked."""

Fields: TypeAlias = Any
"""Describes a value: `str`, `int` or `bool`; a list with the description of its elements; or a dict
by field name. A dict with the single key `ANY_KEY` describes a map with keys of any name."""
ANY_KEY: Final = "*"

TOKEN: Final = re.compile(
    r"""\s*(?:(?P<text>"(?:[^"\\]|\\.)*"|`[^`]*`)
        |(?P<number>-?\d+(?:\.\d+)?(?=[\s)]|$))
        |(?P<name>[a-zA-Z][a-zA-Z0-9_]*)
        |(?P<sign>==|!=|[().\[\]]))""",
    re.VERBOSE,
)
ESCAPE: Final = re.compile(r"\\(.)")
ESCAPED: Final = {"n": "\n", "t": "\t", "r": "\r"}
KEYWORDS: Final = {"and", "or", "not", "in", "is", "empty", "contains", "matches"}
TRUE: Final = {"1", "t", "T", "true", "TRUE", "True"}
FALSE: Final = {"0", "f", "F", "false", "FALSE", "False"}


class FilterError(ValueError):
    """The expression is not valid. The message gives the position and what was expected there."""


def parse_filter(expression: str, fields: Fields = None) -> Filter:
    """Parse an expression.

    Args:
        expression: the text.
        fields: a description of the values that will be filtered; `None`: any selector is valid.

    Raises:
        FilterError: the expression is not valid, or does not fit `fields`.

    """
    if len(expression) > EXPRESSION_CHARS_MAX:
        raise FilterError(
            f"a filter has at most {EXPRESSION_CHARS_MAX} characters, not {len(expression)}"
        )
    return Filter(Parser(list(_tokenize(expression)), fields).parse())


@frozen
class Filter:
    """A parsed expression. Call it with a value to find out whether the value passes."""

    _term: Term

    def __call__(self, value: Any) -> bool:
        """Return whether the value passes."""
        return self._term.accepts(value)


@frozen
class Match:
    """A comparison of one selected part of a value."""

    selector: tuple[str, ...]
    operator: str
    """`==`, `in`, `empty` or `matches`."""
    operand: Any
    """The value or `Pattern` that the selected part is compared with."""
    negated: bool
    fields: Fields

    def accepts(self, value: Any) -> bool:
        """Return whether a value passes."""
        return self._accepts(value, self.fields, 0)

    def _accepts(self, value: Any, fields: Fields, depth: int) -> bool:
        if depth == len(self.selector):
            return self._compare(value) is not self.negated
        if _is_list(value, fields):
            element = fields[0] if isinstance(fields, list) else None
            return any(self._accepts(item, element, depth) for item in value or ())
        name = self.selector[depth]
        if isinstance(value, Mapping) and name in value:
            return self._accepts(value[name], _field_type(fields, name), depth + 1)
        if isinstance(fields, dict) and ANY_KEY not in fields:
            # A field that JSON leaves out is there, and empty.
            return self._accepts(None, fields[name], depth + 1)
        return self.operator == "matches" or self.negated is (self.operator != "empty")

    def _compare(self, found: Any) -> bool:
        match self.operator:
            case "==":
                return _equals(found, self.operand)
            case "in" if isinstance(found, str | Mapping):
                return self.operand in found
            case "in":
                elements = found if isinstance(found, Sequence) else ()
                return any(_equals(element, self.operand) for element in elements)
            case "empty":
                return not found
            case _:
                text = "" if found is None else found
                return isinstance(text, str) and bool(self.operand.found_in(text))


@frozen
class Not:
    """Accepts what its term does not accept."""

    term: Term

    def accepts(self, value: Any) -> bool:
        """Return whether a value passes."""
        return not self.term.accepts(value)


@frozen
class Combination:
    """Several terms, of which every one or any one must accept a value."""

    terms: tuple[Term, ...]
    every: bool

    def accepts(self, value: Any) -> bool:
        """Return whether a value passes."""
        results = (term.accepts(value) for term in self.terms)
        return all(results) if self.every else any(results)


Term: TypeAlias = Match | Not | Combination


@frozen
class Token:
    """A piece of an expression."""

    kind: str
    text: str
    at: int
    """The position in the expression."""


def _tokenize(expression: str) -> Iterator[Token]:
    at = 0
    end = len(expression.rstrip())
    while at < end:
        match = TOKEN.match(expression, at)
        if match is None:
            raise FilterError(f"unexpected text at position {at}: {expression[at : at + 20]!r}")
        kind = str(match.lastgroup)
        text = match[kind]
        if kind == "text":
            quote = text[0]
            text = text[1:-1]
            if quote == '"':
                text = ESCAPE.sub(lambda escape: ESCAPED.get(escape[1], escape[1]), text)
        yield Token(kind, text, match.start(kind))
        at = match.end()
    yield Token("end", "", end)


@define
class Parser:
    """A recursive descent parser with one method for each rule of the grammar."""

    tokens: list[Token]
    fields: Fields
    at: int = 0
    depth: int = 0
    patterns: int = 0

    def parse(self) -> Term:
        """Return the term of the whole expression."""
        term = self._parse_or()
        if self._next.kind != "end":
            raise self._error("'and', 'or' or the end")
        return term

    @property
    def _next(self) -> Token:
        return self.tokens[self.at]

    def _error(self, expected: str) -> FilterError:
        token = self._next
        found = repr(token.text) if token.kind != "end" else "the end"
        return FilterError(f"expected {expected} at position {token.at}, found {found}")

    def _accept(self, *texts: str) -> bool:
        """Step over these words or signs if they come next."""
        coming = self.tokens[self.at : self.at + len(texts)]
        if [token.text for token in coming if token.kind in ("name", "sign")] != list(texts):
            return False
        self.at += len(texts)
        return True

    def _parse_or(self) -> Term:
        terms = [self._parse_and()]
        while self._accept("or"):
            terms.append(self._parse_and())
        return terms[0] if len(terms) == 1 else Combination(tuple(terms), every=False)

    def _parse_and(self) -> Term:
        terms = [self._parse_not()]
        while self._accept("and"):
            terms.append(self._parse_not())
        return terms[0] if len(terms) == 1 else Combination(tuple(terms), every=True)

    def _parse_not(self) -> Term:
        self.depth += 1
        if self.depth > DEPTH_MAX:
            raise FilterError(f"more than {DEPTH_MAX} levels at position {self._next.at}")
        term: Term
        if self._accept("not"):
            term = Not(self._parse_not())
        elif self._accept("("):
            term = self._parse_or()
            if not self._accept(")"):
                raise self._error("')'")
        else:
            term = self._parse_match()
        self.depth -= 1
        return term

    def _parse_match(self) -> Match:
        start = self.at
        if self._next.kind in ("text", "number", "name"):
            value = self._parse_value()
            if self._accept("in"):
                return self._build_comparison(self._parse_selector(), "in", value, negated=False)
            if self._accept("not", "in"):
                return self._build_comparison(self._parse_selector(), "in", value, negated=True)
        self.at = start
        selector = self._parse_selector()
        if self._accept("is", "empty"):
            return Match(selector, "empty", None, False, self._check_selector(selector, "empty"))
        if self._accept("is", "not", "empty"):
            return Match(selector, "empty", None, True, self._check_selector(selector, "empty"))
        operators: tuple[tuple[tuple[str, ...], str], ...] = (
            (("==",), "=="),
            (("!=",), "=="),
            (("contains",), "in"),
            (("not", "contains"), "in"),
            (("matches",), "matches"),
            (("not", "matches"), "matches"),
        )
        for words, operator in operators:
            if self._accept(*words):
                negated = words[0] in ("not", "!=")
                return self._build_comparison(
                    selector, operator, self._parse_value(), negated=negated
                )
        raise self._error("an operator (==, !=, in, contains, is empty, matches)")

    def _build_comparison(
        self, selector: tuple[str, ...], operator: str, value: Token, *, negated: bool
    ) -> Match:
        fields = self._check_selector(selector, operator)
        self.patterns += operator == "matches"
        if self.patterns > PATTERNS_MAX:
            raise FilterError(f"more than {PATTERNS_MAX} patterns at position {value.at}")
        operand: Any = value.text
        try:
            if operator == "matches":
                operand = Pattern(value.text)
            elif fields is not None:
                operand = _coerce(value.text, _type_of(fields, selector))
        except ValueError as error:
            raise FilterError(f"{'.'.join(selector)}, position {value.at}: {error}") from error
        return Match(selector, operator, operand, negated, fields)

    def _check_selector(self, selector: tuple[str, ...], operator: str) -> Fields:
        """Return the description of the values, after a check that it has this selector."""
        if self.fields is None:
            return None
        kind = _type_of(self.fields, selector)
        name = ".".join(selector)
        fits = {
            "==": kind in (str, int, bool),
            "in": kind is str or kind == [str] or (isinstance(kind, dict) and ANY_KEY in kind),
            "empty": isinstance(kind, list) or (isinstance(kind, dict) and ANY_KEY in kind),
            "matches": kind is str,
        }
        if not fits[operator]:
            raise FilterError(f"the operator {operator!r} cannot be used with {name!r}")
        return self.fields

    def _parse_value(self) -> Token:
        first = self._next
        if first.kind not in ("text", "number", "name"):
            raise self._error("a value")
        self.at += 1
        path = [first.text]
        while first.kind == "name" and self._accept("."):
            path.append(self._parse_name())
        return Token(first.kind, ".".join(path), first.at)

    def _parse_name(self) -> str:
        token = self._next
        if token.kind != "name":
            raise self._error("a name")
        self.at += 1
        return token.text

    def _parse_selector(self) -> tuple[str, ...]:
        if self._next.text in KEYWORDS:
            raise self._error("a name")
        path = [self._parse_name()]
        while True:
            if self._accept("."):
                path.append(self._parse_name())
            elif self._accept("["):
                if self._next.kind != "text":
                    raise self._error("a string in quotes")
                path.append(self._next.text)
                self.at += 1
                if not self._accept("]"):
                    raise self._error("']'")
            else:
                return tuple(path)


def _field_type(fields: Fields, name: str) -> Fields:
    """Return the description of one field of a value."""
    return fields.get(name, fields.get(ANY_KEY)) if isinstance(fields, dict) else None


def _type_of(fields: Fields, selector: tuple[str, ...]) -> Fields:
    """Return the description of what a selector finds; raise `FilterError` if there is none."""
    for depth, name in enumerate(selector, 1):
        while isinstance(fields, list):
            fields = fields[0]
        fields = _field_type(fields, name)
        if fields is None:
            raise FilterError(f"Selector {'.'.join(selector[:depth])!r} is not valid")
    return fields


def _is_list(value: Any, fields: Fields) -> bool:
    if fields is not None:
        return isinstance(fields, list)
    return isinstance(value, Sequence) and not isinstance(value, str)


def _coerce(text: str, kind: Fields) -> object:
    """Return the text of an expression as a value of a field's type."""
    if kind is int:
        return int(text, 0)
    if kind is bool:
        if text not in TRUE | FALSE:
            raise ValueError(f"{text!r} is neither true nor false")
        return text in TRUE
    return text


def _equals(found: Any, operand: Any) -> bool:
    """Compare a value with an operand, which is a text where the value's type was not known."""
    if found is None:
        return not operand
    if not isinstance(operand, str) or isinstance(found, str):
        return bool(found == operand)
    if isinstance(found, bool):
        return operand in (TRUE if found else FALSE)
    try:
        return isinstance(found, int | float) and found == float(operand)
    except ValueError:
        return False
