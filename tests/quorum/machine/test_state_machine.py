"""The base classes of state machines."""

from quorum.core import Entries
from quorum.lowlevel import CommandMachine, Failed


class Parser(CommandMachine):
    def command(self, entry):
        return int(entry.payload)

    def snapshot(self):
        return b""

    def restore(self, snapshot):
        pass


def test_a_command_that_raises_fails_alone():
    """Servers batch entries differently, so a failure must not affect the rest of its batch."""
    entries = Entries(1, (1, 1, 1), (0, 0, 0), bytes(3), (b"1", b"two", b"3"))

    first, second, third = Parser().apply(entries)

    assert (1, Failed, 3) == (first, type(second), third)
