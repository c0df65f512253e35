"""A replicated SQLite database, with the standard library's `sqlite3`.

    class Shop(Database):
        schema = "CREATE TABLE items (id INTEGER PRIMARY KEY, name TEXT UNIQUE NOT NULL)"

        @command
        def add(self, name: str) -> None:
            self.db.execute("INSERT INTO items (name) VALUES (?)", (name,))

        def names(self) -> list[str]:
            return [name for (name,) in self.db.execute("SELECT name FROM items ORDER BY id")]

`Shop()` is a replicated object like any other: give it to `quorum.open_replica`, and reach it with
`quorum.connect`. See `docs/sqlite.md`.
"""

from quorum.sqlite.database import Database
from quorum.sqlite.ordinary_files import export_file, import_file

__all__ = ["Database", "export_file", "import_file"]
