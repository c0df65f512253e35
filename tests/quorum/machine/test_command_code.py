"""The checksum of a command changes with the code that it reaches, and with nothing else."""

from typing import Any

import pytest

from quorum.batteries import Counter
from quorum.machine.command_code import checksum_of_code

SOURCE = """
LIMIT = 10
BANNED = {"root", "admin"}

def clean(name):
    return name.strip()

class User:
    def label(self):
        return "user"

class Users:
    def add(self, user, name, role="guest"):
        if name not in BANNED and self.has_room():
            self.names += [clean(part) + user.label() for part in name.split()]

    def has_room(self):
        return len(self.names) < LIMIT

    def count(self):
        return 1
"""


def checksum(source):
    """Return the checksum of `Users.add` in a module with this text."""
    module: dict[str, Any] = {"__name__": "shop"}
    exec(source, module)
    return checksum_of_code([module["Users"].add], module["Users"])


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("not in", "in"),
        ("10", "11"),
        ('"root"', '"nobody"'),
        ("strip", "lower"),
        ('"user"', '"member"'),
        ('"guest"', '"owner"'),
        ("<", "<="),
    ],
)
def test_an_edit_of_what_a_command_reaches_changes_its_checksum(old, new):
    """That includes constants, functions, defaults, and methods of other classes."""
    assert checksum(SOURCE) != checksum(SOURCE.replace(old, new))


@pytest.mark.parametrize(
    ("old", "new"),
    [("LIMIT = ", "# A comment.\n\nLIMIT = "), ("return 1", "return 2"), ("part", "word")],
)
def test_other_edits_do_not(old, new):
    """Lines may move, queries may change, and variables may be renamed."""
    assert checksum(SOURCE) == checksum(SOURCE.replace(old, new))


def test_the_commands_of_the_library_have_no_checksum():
    """So an upgrade of the library does not count as an edit."""
    assert 0 == checksum_of_code([Counter.add], Counter)
