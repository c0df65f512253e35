"""The class of an error says what became of the request, once, and no other code does."""

import ast
import pickle
import re
import tomllib
from copy import copy
from pathlib import Path

import pytest

from catalog._cluster.rpc.errors import error_of, failure_of
from catalog.errors import NoLeader
from quorum import errors
from quorum._calls.protocol import fields_of, result_of
from quorum._calls.retry import indeterminate, unavailable
from quorumkit._errors import IN_DOUBT, NOT_WRITTEN

ROOT = Path(__file__).resolve().parents[2]
SOURCES = sorted([*ROOT.glob("src/**/*.py"), *ROOT.glob("apps/*/src/**/*.py")])

OUTCOME = re.compile(
    r"nothing (changed|(was|has been) (?!tested)\w+)|may have (happened|been done)|had no effect",
    re.IGNORECASE,
)
DRY_RUN = re.compile(r"dry run|--yes")
"""A command that only shows its plan reports that as its result, not as an error."""
DEFINITIONS = {"src/quorumkit/_errors.py", "src/quorum/errors.py", "src/rumor/_errors.py"}
DELETION = re.compile(
    r"\b(delete|empty|wipe|erase) (it\b|$|(the|its|their|this|that) (data|dir|file|disk|journal))"
    r"|with an empty (data|dir|one)"
)
NOT_ABOUT_FILES = re.compile(r"delete it (with a command|before the switch)")

ERRORS = [
    (errors.Unavailable("too few voters answer"), NOT_WRITTEN),
    (errors.NotLeader("bob"), NOT_WRITTEN),
    (errors.DiskStalled(None), NOT_WRITTEN),
    (errors.Overloaded("too many requests wait"), NOT_WRITTEN),
    (NoLeader("too few servers are up"), NOT_WRITTEN),
    (errors.Indeterminate("the leader was lost"), IN_DOUBT),
    (errors.AppliedWithoutResult("too large"), "The command was applied: do not repeat it."),
]
ERRORS_OF_ONE_PROCESS = [
    (errors.Stopped("this server has stopped", in_doubt=False), NOT_WRITTEN),
    (errors.ClusterRecovered("the cluster was restored", in_doubt=True), IN_DOUBT),
    (errors.SessionExpired("the session has ended", never_happened=True), NOT_WRITTEN),
]


@pytest.mark.parametrize(("error", "outcome"), ERRORS + ERRORS_OF_ONE_PROCESS)
def test_an_error_message_ends_with_the_request_outcome_even_after_pickling(error, outcome):
    """A worker process sends its error to its parent with `pickle`."""
    for variant in (error, copy(error), pickle.loads(pickle.dumps(error))):
        assert str(variant) == f"{error.reason}. {outcome}"


@pytest.mark.parametrize("error", [error for error, _ in ERRORS])
def test_both_protocols_send_an_error_without_its_outcome_suffix(error):
    """The receiver's class adds the outcome again."""
    with pytest.raises(errors.QuorumError) as received:
        result_of([1, *fields_of(error)])
    for variant in (received.value, error_of(failure_of(1, error))):
        assert (variant.reason, str(variant)) == (error.reason, str(error))  # type: ignore[attr-defined]


def test_a_quoted_error_has_no_outcome():
    """The outcome of the last attempt is not that of the call."""
    last = errors.NotLeader("bob")
    quote = "The last error: not the leader; ask bob."
    assert str(indeterminate("no success", last)) == f"no success. {quote} {IN_DOUBT}"
    assert str(unavailable(5, last, in_doubt=False)).endswith(f"{quote} {NOT_WRITTEN}")


def texts(tree):
    """Yield the string literals of a module, except for its docstrings."""
    docstrings = set()
    for node in ast.walk(tree):
        if isinstance(node, ast.Expr):
            docstrings.add(node.value)
        elif isinstance(node, ast.Constant) and type(node.value) is str and node not in docstrings:
            yield node


@pytest.mark.long
def test_no_error_message_hardcodes_the_request_outcome():
    """If this fails, delete the clause, and raise the class that has this outcome."""
    found = []
    for path in SOURCES:
        name, source = path.relative_to(ROOT).as_posix(), path.read_text(encoding="utf-8")
        if name in DEFINITIONS or name.startswith("src/quorum/sqlite/"):
            continue
        if re.search(r"[Nn]othing|happened|effect", source):  # parsing all files is slow
            found += [
                f"{name}:{text.lineno}"
                for text in texts(ast.parse(source))
                if OUTCOME.search(text.value) and not DRY_RUN.search(text.value)
            ]
    assert not found


@pytest.mark.long
def test_no_message_advises_deleting_data():
    """The advice may reach the side that has the only current data. Say "move it aside" instead."""
    assert not [
        f"{path}:{text.lineno}"
        for path in SOURCES
        if re.search(r'"[^"\n]*(delete|empty|wipe|erase) ', source := path.read_text("utf-8"))
        for text in texts(ast.parse(source))
        if DELETION.search(text.value) and not NOT_ABOUT_FILES.search(text.value)
    ]


@pytest.mark.long
def test_the_list_of_advice_names_existing_messages_and_tests():
    """If you change the advice in a message, make its test follow the new advice."""
    advice = tomllib.loads(Path(__file__).with_name("advice.toml").read_text("utf-8"))
    sources = "".join(path.read_text("utf-8") for path in SOURCES)
    messages = re.sub(r'"\n +f?"', "", sources)  # joins the lines of each string
    missing = []
    for file, tests in advice.items():
        code = (ROOT / file).read_text("utf-8")
        for test, phrases in tests.items():
            if f"def {test}(" not in code:
                missing.append(f"{file}::{test}")
            missing += [phrase for phrase in phrases if phrase not in messages]
    assert not missing
