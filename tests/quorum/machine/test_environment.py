"""The description of the interpreter, which the servers compare."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

pytestmark = pytest.mark.long

PROGRAM = "from quorum._machine.environment import describe_environment as it; print(it())"


def described(*options, before="", **variables):
    line = [sys.executable, *options, "-c", before + PROGRAM]
    done = subprocess.run(line, env=os.environ | variables, capture_output=True, check=True)
    return set(done.stdout.decode().splitlines())


def test_each_interpreter_setting_that_can_change_a_result_is_described():
    """The seed of `hash` has none, and an import of `decimal` changes nothing."""
    usual = described(TZ="UTC0", PYTHONHASHSEED="1")
    assert usual == described(before="import decimal; ", TZ="UTC0", PYTHONHASHSEED="2")

    code = "import decimal; decimal.DefaultContext.prec = 5; "
    other = described("-O", "-Xint_max_str_digits=700", before=code, TZ="JST-9")
    assert other - usual == {
        "optimization (-O) 1",
        "int_max_str_digits 700",
        "time zone JST/JST 32400 s",
        "decimal.DefaultContext 5 ROUND_HALF_EVEN",
    }
