"""The types of arguments and flags that several commands share."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from math import nan
from pathlib import Path
from typing import Annotated, TypeAlias

from cyclopts import Parameter, Token

import catalog
from catalog_agent.addresses import UNIX
from catalog_agent.exit_status import USAGE, Failure
from quorumkit import address_list, is_srv_name, parse_address


def _single_value(parse: Callable[[str], object], metavar: str) -> Parameter:
    """Declare a parameter with one value; `parse` raises `ValueError` for invalid text."""
    return Parameter(converter=lambda _, tokens: parse(tokens[0].value), metavar=metavar)


def _repeatable(parse: Callable[[str], object], metavar: str) -> Parameter:
    """Declare a flag that may be repeated."""

    def convert(_: type, tokens: Sequence[Token]) -> tuple[object, ...]:
        return tuple(parse(token.value) for token in tokens)

    return Parameter(converter=convert, metavar=metavar)


def _address(text: str) -> str:
    try:
        parse_address(text)
    except ValueError as error:
        raise ValueError(f"an address must be host:port: {error}") from None
    return text


def _addresses(text: str) -> str:
    return ",".join(map(_address, address_list(text) or [text]))


def _address_lists(parse: Callable[[str], str]) -> Parameter:
    """Declare a flag that may be repeated, each time with one address or several with commas."""

    def convert(_: type, tokens: Sequence[Token]) -> tuple[str, ...]:
        lists = (address_list(token.value) or [token.value] for token in tokens)
        return tuple(parse(text) for texts in lists for text in texts)

    return Parameter(converter=convert, metavar="HOST:PORT")


def _pair(text: str) -> str:
    if not text.partition("=")[0] or "=" not in text:
        raise ValueError(f"{text!r} is not KEY=VALUE")
    return text


def _check_no_flag(_: type, text: str) -> None:
    if re.fullmatch(r"--[a-z][a-z0-9-]*(=.*)?", text):
        raise ValueError("there is no such flag; pass a value like this on standard input")


def _whole_number(least: int) -> Parameter:
    def parse(text: str) -> int:
        if not text.isdecimal() or int(text) < least:
            raise ValueError(f"{text!r} is not a number of {least} or more")
        return int(text)

    return _single_value(parse, "N")


def duration(most: float = 3600.0, *, zero: bool = False) -> Parameter:
    """Declare a number of seconds that is positive, or with `zero` not negative."""

    def parse(text: str) -> float:
        try:
            value = float(text)
        except ValueError:
            value = nan
        if not (0 < value <= most or (zero and value == 0)):
            raise ValueError(f"{text!r} is not a number of seconds from 0 to {most:.0f}")
        return value

    return _single_value(parse, "SECONDS")


def _directory(text: str) -> Path:
    if not text:  # as from an unset variable; `Path` would take the working directory
        raise ValueError("the path is empty")
    return Path(text)


def _not_empty(text: str) -> str:
    if not text:
        raise ValueError("it is empty; if it comes from a variable, set that")
    return text


Name: TypeAlias = Annotated[str, _single_value(_not_empty, "NAME")]
"""A name or an ID where the empty text would select something else, such as all or none."""
Directory: TypeAlias = Annotated[Path, _single_value(_directory, "PATH")]
Count: TypeAlias = Annotated[int, _whole_number(1)]
Index: TypeAlias = Annotated[int, _whole_number(0)]
Seconds: TypeAlias = Annotated[float, duration()]
Delay: TypeAlias = Annotated[float, duration(zero=True)]
Address: TypeAlias = Annotated[str, _single_value(_address, "HOST:PORT")]
AddressOrSocket: TypeAlias = Annotated[
    str, _single_value(lambda text: text if text.startswith(UNIX) else _address(text), "HOST:PORT")
]
Agents: TypeAlias = Annotated[str, _single_value(_addresses, "HOST:PORT")]
"""One address, or several with commas."""
Addresses: TypeAlias = Annotated[tuple[str, ...], _address_lists(_address)]
Seeds: TypeAlias = Annotated[
    tuple[str, ...], _address_lists(lambda text: text if is_srv_name(text) else _address(text))
]
Pairs: TypeAlias = Annotated[tuple[str, ...], _repeatable(_pair, "KEY=VALUE")]
Names: TypeAlias = Annotated[tuple[str, ...], _repeatable(str, "NAME")]
Input: TypeAlias = Annotated[str, Parameter(allow_leading_hyphen=True, validator=_check_no_flag)]
"""An argument that may be `-`, for standard input."""
Stale: TypeAlias = Annotated[
    bool, Parameter(help="Allow a stale read from any server, even without a leader.")
]


def consistency(*, stale: bool) -> catalog.Consistency:
    """Return the read mode that `--stale` selects."""
    return catalog.Consistency.STALE if stale else catalog.Consistency.DEFAULT


def at_most_one(**given: object) -> None:
    """Raise `Failure` if several of these flags have a value other than `None` and `False`."""
    flags = [
        f"--{name}" for name, value in given.items() if value is not None and value is not False
    ]
    if len(flags) > 1:
        raise Failure(f"{flags[0]} is not allowed with {flags[1]}; use one of them", USAGE)
