"""Cheap checks of all mutations, so that a rename does not break one until the nightly run."""

import re

import pytest

from tests.mutation.framework import ROOT
from tests.mutation.table import all_mutations

pytestmark = pytest.mark.lint


def test_every_mutation_still_applies():
    for mutation in all_mutations().values():
        with pytest.MonkeyPatch.context() as patch:
            mutation.apply(patch)


def test_every_mutation_names_a_test():
    """The gate runs each named test, so it fails if that rule is ever really broken."""
    unnamed = {name for name, mutation in all_mutations().items() if not mutation.tests}

    assert {"clocks_beyond_the_bound"} == unnamed  # it changes the clocks, and no code


def test_the_named_tests_exist():
    for mutation in all_mutations().values():
        for test in mutation.tests:
            file, *names = test.partition("[")[0].split("::")
            source = (ROOT / file).read_text()
            assert all(re.search(rf"\b{name}\b", source) for name in names), (mutation.name, test)
