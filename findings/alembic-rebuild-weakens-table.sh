#!/usr/bin/env bash
# Alembic 1.20.1 with SQLAlchemy 2.1.10: changing one column of an SQLite table changes the rules
# of the others.
#
# `batch_alter_table` rebuilds the table from SQLAlchemy's reflection, and what that lacks is gone.
# A unique index loses its COLLATE and its DESC, so it accepts what it had refused. A partial index
# keeps only the first line of its condition. A default is read as a text with bound parameters, so
# a colon in JSON becomes NULL. Only the loss of a CHECK without a name gets a warning.
#
# The migration here makes the column `age` NOT NULL. Observed with Python 3.11:
#   warnings: 1, about the CHECK
#   CREATE UNIQUE INDEX by_mail ON users (mail)
#   CREATE INDEX adults ON users (age) WHERE age >= 18
#   rows: [('ann', -1, '{"n"NULL}'), ('ANN', -1, '{"n"NULL}')]
#
# The script fails if the output is another one.
set -euo pipefail

folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder/venv"
"$folder/venv/bin/pip" install --quiet --disable-pip-version-check --no-compile \
    alembic==1.20.1 sqlalchemy==2.1.10

"$folder/venv/bin/python" - <<'PYTHON' | tee "$folder/output"
import warnings

from alembic.migration import MigrationContext
from alembic.operations import Operations
from sqlalchemy import create_engine

with create_engine("sqlite://").connect() as connection:
    run = connection.exec_driver_sql
    run("""CREATE TABLE users (mail TEXT, age INTEGER CHECK (age > 0), more TEXT DEFAULT '{"n":1}')""")
    run("CREATE UNIQUE INDEX by_mail ON users (mail COLLATE NOCASE DESC)")
    run("CREATE INDEX adults ON users (age) WHERE age >= 18\nAND age < 65")
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        with Operations(MigrationContext.configure(connection)).batch_alter_table("users") as batch:
            batch.alter_column("age", nullable=False)
    topic = "the CHECK" if all("CHECK" in str(warning.message) for warning in caught) else "other things"
    print(f"warnings: {len(caught)}, about {topic}")
    for (sql,) in run("SELECT sql FROM sqlite_master WHERE type = 'index' ORDER BY name DESC"):
        print(sql)
    run("INSERT INTO users (mail, age) VALUES ('ann', -1), ('ANN', -1)")
    print("rows:", run("SELECT * FROM users ORDER BY rowid").all())
PYTHON

if ! sed -n 's/^#   //p' "$0" | diff - "$folder/output"; then
    echo "The behaviour has changed." >&2
    exit 1
fi
