"""SQLAlchemy, SQLModel and Alembic's operations work in commands, queries and migrations."""

from datetime import datetime

import pytest
import sqlalchemy as sa
import sqlmodel
from alembic.migration import MigrationContext
from alembic.operations import Operations
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, relationship

from quorum import command, migration
from quorum.sqlite import Database
from quorum.sqlite.sqlalchemy import open_connection, open_session
from quorum.testing import open_cluster


class Base(DeclarativeBase):
    """The base of the mapped classes."""


LINKS = sa.Table(
    "links",
    Base.metadata,
    sa.Column("post", sa.ForeignKey("posts.id")),
    sa.Column("tag", sa.ForeignKey("tags.name")),
)


class Tag(Base):
    """One side of a many-to-many relationship."""

    __tablename__ = "tags"
    name: Mapped[str] = mapped_column(primary_key=True)


class Post(Base):
    """The other side."""

    __tablename__ = "posts"
    id: Mapped[int] = mapped_column(primary_key=True)
    title: Mapped[str] = mapped_column(unique=True)
    created: Mapped[datetime] = mapped_column(default=sa.func.now())
    tags: Mapped[set[Tag]] = relationship(secondary=LINKS)


class Visitor(sqlmodel.SQLModel, table=True):
    """A model of SQLModel."""

    name: str = sqlmodel.Field(primary_key=True)


class Blog(Database):
    """Uses each of the libraries."""

    schema = """
        CREATE TABLE tags (name TEXT PRIMARY KEY);
        CREATE TABLE posts (id INTEGER PRIMARY KEY, title TEXT, created DATETIME, UNIQUE (title));
        CREATE TABLE links (post INTEGER REFERENCES posts ON DELETE CASCADE, tag REFERENCES tags);
        CREATE TABLE visitor (name TEXT PRIMARY KEY);
    """

    @command
    def post(self, titles: list[str], *, skip_duplicates: bool = False) -> None:
        """Commit each post by itself, as code that was written for an engine does."""
        with open_session(self.db) as session:
            for title in titles:
                try:
                    session.add(Post(title=title, tags={session.merge(Tag(name=c)) for c in title}))
                    session.commit()
                except sa.exc.IntegrityError:
                    session.rollback()
                    if not skip_duplicates:
                        raise

    @command
    def visit(self, name: str) -> list[str]:
        """Add a visitor, and return all."""
        with open_session(self.db, sqlmodel.Session) as session:
            session.add(Visitor(name=name))
            return [each.name for each in session.exec(sqlmodel.select(Visitor))]

    @command
    def rebuild(self) -> None:
        """Rebuild the table of posts, as Alembic does for each change of a column."""
        with open_connection(self.db) as connection:
            operations = Operations(MigrationContext.configure(connection))
            with operations.batch_alter_table("posts") as batch:
                batch.alter_column("title", nullable=False)

    @migration(2)
    def require_titles(self) -> None:
        """Rebuild it with foreign keys switched off."""
        self.rebuild()

    def posts(self) -> dict[str, tuple[int, bool]]:
        """Return the number of tags of each post, and whether it has a date of this century."""
        with open_session(self.db) as session:
            posts = session.scalars(sa.select(Post))
            return {post.title: (len(post.tags), post.created.year > 2000) for post in posts}


async def test_an_orm_commits_and_rolls_back_within_a_command(autojump_clock):
    """An exception from the command undoes its commits, too. The replicas stay equal."""
    async with open_cluster(Blog) as cluster:
        blog = cluster.replicas["n1"]
        await blog.do(Blog.post, ["pears", "pears", "fig"], skip_duplicates=True)
        with pytest.raises(sa.exc.IntegrityError, match="UNIQUE"):
            await blog.do(Blog.post, ["lost", "fig"])
        assert ["ann"] == await blog.do(Blog.visit, "ann")
        assert {"pears": (5, True), "fig": (3, True)} == await blog.read(Blog.posts)


async def test_alembic_rebuilds_a_table_with_children_only_in_a_migration(autojump_clock):
    """In a command that would delete the children, so it is refused."""
    async with open_cluster(Blog) as cluster:
        blog = cluster.replicas["n1"]
        await blog.do(Blog.post, ["fig"])
        with pytest.raises(sa.exc.NotSupportedError, match="@migration"):
            await blog.do(Blog.rebuild)
        await blog.server.upgrade(2)
        assert {"fig": (3, True)} == await blog.read(Blog.posts)
        columns = await blog.read(lambda it: it.db.execute("PRAGMA table_info(posts)").fetchall())
        assert (1, "title", "TEXT", 1, None, 0) == columns[1]
