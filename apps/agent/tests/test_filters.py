"""Filter expressions: the grammar, the meaning of each operator, and the errors."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from catalog_agent.filters import (
    ANY_KEY,
    EXPRESSION_CHARS_MAX,
    FilterError,
    parse_filter,
)

THING = {
    "Node": "n1",
    "ServicePort": 80,
    "ServiceTags": ["v1", "blue"],
    "ServiceMeta": {"env": "prod", "a b": "c"},
    "Service": {"Meta": {"env": "prod"}, "EnableTagOverride": False},
    "Checks": [],
    "Name": None,
}


INSTANCE = {
    "Service": {"Tags": ["blue", "v1"], "Port": 80, "Meta": {"team": "a"}},
    "Checks": [
        {"CheckID": "a", "Status": "passing", "ServiceTags": ["blue"]},
        {"CheckID": "b", "Status": "critical", "ServiceTags": []},
    ],
}
INSTANCE_FIELDS = {
    "Service": {
        "Tags": [str],
        "Port": int,
        "Address": str,
        "Meta": {ANY_KEY: str},
        "EnableTagOverride": bool,
        "Connect": {"Native": bool},
    },
    "Checks": [{"CheckID": str, "Status": str, "ServiceTags": [str]}],
}


@pytest.mark.parametrize(
    "expression",
    [
        'Node == "n1"',
        "Node == n1",
        "Node == `n1`",
        'Node != "n2"',
        "ServicePort == 80",
        'ServicePort == "80"',
        "ServicePort != 81",
        'Service.Meta.env == "prod"',
        'ServiceMeta["a b"] == "c"',
        '"v1" in ServiceTags',
        "v1 in ServiceTags",
        '"v2" not in ServiceTags',
        'ServiceTags contains "blue"',
        'ServiceTags not contains "green"',
        '"env" in ServiceMeta',
        'Node contains "1"',
        "Checks is empty",
        "Gone is empty",
        "Name is empty",
        "ServiceTags is not empty",
        'Node matches "^n[0-9]$"',
        'Node not matches "^x"',
        "Service.EnableTagOverride == false",
        'not Node == "n2"',
        'Node == "n1" and ServicePort == 80',
        'Node == "n2" or ServicePort == 80',
        'Node == "n1" or Node == "n2" and ServicePort == 81',
        '(Node == "n1" or Node == "n2") and ServicePort == 80',
        'not (Node == "n2" or ServicePort == 81)',
        'Gone.Deeper != "x"',
        'Name == "x" or not "x" in Gone',
        r'Node != "a\"b"',
        "Node != a.b",
    ],
)
def test_an_expression_and_its_negation_disagree(expression: str) -> None:
    """The value passes the expression, and does not pass `not (...)`."""
    assert parse_filter(expression)(THING)
    assert not parse_filter(f"not ({expression})")(THING)


@pytest.mark.parametrize(
    ("expected", "expression"),
    [
        (True, 'Checks.Status == "passing"'),
        (True, 'Checks.Status != "passing"'),
        (False, 'Checks.Status == "warning"'),
        (False, 'not Checks.Status == "critical"'),
        (True, '"crit" in Checks.Status'),
        (True, 'Checks.ServiceTags contains "blue"'),
        (True, "Checks.ServiceTags is empty"),
        (True, 'Checks.CheckID matches "^b"'),
        (False, "Checks is empty"),
        (True, "Service.Port == `0x50`"),
        (True, 'Service.Address == ""'),
        (False, "Service.Connect.Native == true"),
        (True, "Service.EnableTagOverride == f"),
        (False, "Service.Meta.other == a"),
        (True, "Service.Meta.other != a"),
        (True, "team in Service.Meta"),
    ],
)
def test_a_selector_through_a_list_means_any_element(expected: bool, expression: str) -> None:
    """Negated operators do too, as in go-bexpr. Fields that JSON omits count as empty."""
    assert expected is parse_filter(expression, INSTANCE_FIELDS)(INSTANCE)


@pytest.mark.parametrize(
    ("expression", "says"),
    [
        ("Status == passing", "Selector 'Status' is not valid"),
        ("Checks.State == passing", "Selector 'Checks.State' is not valid"),
        ("Service == web", "'==' cannot be used with 'Service'"),
        ("Service.Tags == blue", "'==' cannot be used with 'Service.Tags'"),
        ("Service.Port contains 8", "'in' cannot be used"),
        ("Service.Port matches 8", "'matches' cannot be used"),
        ("Service.Address is empty", "'empty' cannot be used"),
        ("Service.Port == http", "Service.Port, position 16: invalid literal"),
        ("Service.EnableTagOverride == maybe", "neither true nor false"),
    ],
)
def test_an_expression_that_does_not_fit_the_fields_is_an_error(expression: str, says: str) -> None:
    """It would otherwise accept nothing, and the caller would see an empty list."""
    with pytest.raises(FilterError, match=says):
        parse_filter(expression, INSTANCE_FIELDS)


@pytest.mark.parametrize(
    ("expression", "says"),
    [
        ("", "expected a name at position 0, found the end"),
        ("Node", "expected an operator .* found the end"),
        ("Node ==", "expected a value at position 7, found the end"),
        ("Node = n1", "unexpected text at position 4"),
        ('Node == "n1" Node', "position 13, found 'Node'"),
        ('(Node == "n1"', "expected '\\)'"),
        ('and == "x"', "position 0, found 'and'"),
        ("Node is nothing", "an operator"),
        ("Node == a-b", "unexpected text at position 9"),
        ('Node["x" == 1', "expected '\\]'"),
        ("Node[x] == 1", "a string in quotes"),
        ("Node. == 1", "a name"),
        ('Node matches "(a"', "position 13: .* not a valid regular expression"),
        ("not " * 40 + "Node == 1", "more than 32 levels"),
        ("(" * 40 + "Node == 1", "more than 32 levels"),
        ("x" * (EXPRESSION_CHARS_MAX + 1), "at most 4096 characters"),
    ],
)
def test_an_invalid_expression_is_an_error_with_its_position(expression: str, says: str) -> None:
    """The error also says what was expected there."""
    with pytest.raises(FilterError, match=says):
        parse_filter(expression)


def test_no_pattern_takes_long() -> None:
    """Python's engine would need hours for this pattern, which a user may send."""
    hostile = "a?" * 100 + "a" * 100

    assert parse_filter(f'Node matches "{hostile}"')({"Node": "a" * 100})
    assert not parse_filter('Node matches "(a*)*b"')({"Node": "a" * 4096})


@given(st.text(st.sampled_from('ab"`.[]()=! notinandoris\\'), max_size=40))
def test_every_string_is_a_filter_or_a_filter_error(text: str) -> None:
    """No other exception leaves the parser."""
    with suppress(FilterError):
        assert parse_filter(text)(THING) in (True, False)


names = st.sampled_from(("a", "b", "c"))
terms = st.recursive(
    st.builds(lambda name, value: (f'{name} == "{value}"', (name, value)), names, names),
    lambda inner: st.one_of(
        st.builds(lambda operand: (f"not ({operand[0]})", ("not", operand[1])), inner),
        st.builds(
            lambda word, left, right: (
                f"({left[0]}) {word} ({right[0]})",
                (word, left[1], right[1]),
            ),
            st.sampled_from(("and", "or")),
            inner,
            inner,
        ),
    ),
    max_leaves=8,
)


def truth(term: Any, thing: dict[str, str]) -> bool:
    """Evaluate a term without the parser."""
    match term:
        case ("not", inner):
            return not truth(inner, thing)
        case ("and", left, right):
            return truth(left, thing) and truth(right, thing)
        case ("or", left, right):
            return truth(left, thing) or truth(right, thing)
    name, value = term
    return bool(thing.get(name) == value)


@given(terms, st.dictionaries(names, names))
def test_connectives_agree_with_plain_evaluation(
    term: tuple[str, Any], thing: dict[str, str]
) -> None:
    """The test draws any combination of `and`, `or`, `not` and parentheses."""
    expression, meaning = term

    assert truth(meaning, thing) == parse_filter(expression)(thing)


def test_the_number_of_patterns_is_limited():
    """Each one is compiled before the caller's token is checked."""
    with pytest.raises(FilterError, match="32 patterns"):
        parse_filter(" or ".join(['Name matches "a"'] * 33))
