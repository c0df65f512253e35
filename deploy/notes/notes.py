"""The replicated class of docs/raft/containers.md."""

from dataclasses import dataclass, field

from quorum import command


@dataclass
class Notes:
    """Texts by key."""

    texts: dict[str, str] = field(default_factory=dict)

    @command
    def put(self, key: str, text: str) -> None:
        """Create or replace a note."""
        self.texts[key] = text

    def get(self, key: str) -> str | None:
        """Return a note's text, if it exists."""
        return self.texts.get(key)
