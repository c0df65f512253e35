"""Rows of SQLModel that have relationships travel as results and as arguments."""

import pytest
from sqlalchemy.orm.exc import DetachedInstanceError
from sqlmodel import Field, Relationship, Session, SQLModel, select

from quorum import command
from quorum.sqlite import Database
from quorum.sqlite.sqlalchemy import open_session
from quorum.testing import open_cluster


class Player(SQLModel, table=True):
    """Belongs to a club."""

    name: str = Field(primary_key=True)
    club_id: int = Field(foreign_key="club.id")


class Club(SQLModel, table=True):
    """Has players."""

    id: int | None = Field(default=None, primary_key=True)
    name: str
    players: list[Player] = Relationship()


class League(Database):
    """Takes and returns the rows themselves, as SQLModel's tutorial does."""

    schema = """
        CREATE TABLE club (id INTEGER PRIMARY KEY, name TEXT);
        CREATE TABLE player (name TEXT PRIMARY KEY, club_id REFERENCES club);
        INSERT INTO club VALUES (1, 'Rovers');
        INSERT INTO player VALUES ('Ada', 1);
    """

    @command
    def save(self, club: Club) -> Club:
        """Insert or update a club."""
        with open_session(self.db, Session) as session:
            return session.merge(club)

    @command
    def add(self, club: Club) -> None:
        """Insert a new club, or save the changes of a loaded one."""
        with open_session(self.db, Session) as session:
            session.add(club)

    @command
    def count_players(self, club: Club) -> int:
        """Read a relationship outside a session."""
        return len(club.players)

    def clubs(self) -> list[tuple[str, int]]:
        """Return the name of each club, and its number of players."""
        with open_session(self.db, Session) as session:
            return [(club.name, len(club.players)) for club in session.exec(select(Club))]


async def test_a_relationship_that_was_not_sent_raises_as_after_a_session(autojump_clock):
    """It must not look empty."""
    async with open_cluster(League) as cluster:
        club = await cluster.replicas["n1"].do(League.save, Club(id=1, name="Rangers"))
        assert {"id": 1, "name": "Rangers"} == club.model_dump()
        with pytest.raises(DetachedInstanceError):
            _ = club.players


@pytest.mark.parametrize("new_name", [None, "United"])
async def test_a_row_can_be_sent_back_and_keeps_its_children(autojump_clock, new_name):
    """That holds with and without a change by the caller."""
    async with open_cluster(League) as cluster:
        league = cluster.replicas["n1"]
        club = await league.do(League.save, Club(id=1, name="Rangers"))
        if new_name:
            club.name = new_name
        await league.do(League.save, club)
        assert [[(new_name or "Rangers", 1)]] * 3 == [it.clubs() for it in await cluster.settle()]


async def test_a_changed_row_arrives_detached_and_with_its_changes(autojump_clock):
    """As a new object it would seem to have no children, and `add` would insert it."""
    async with open_cluster(League) as cluster:
        league = cluster.replicas["n1"]
        club = await league.do(League.save, Club(id=1, name="Rangers"))
        club.name = "United"
        with pytest.raises(DetachedInstanceError):
            await league.do(League.count_players, club)
        await league.do(League.add, club)
        assert [[("United", 1)]] * 3 == [it.clubs() for it in await cluster.settle()]


async def test_a_change_that_was_saved_can_be_taken_back(autojump_clock):
    """The caller's object does not know that its first value is no longer in the database."""
    async with open_cluster(League) as cluster:
        league = cluster.replicas["n1"]
        club = await league.do(League.save, Club(id=1, name="Rangers"))
        for name in ("United", "Rangers"):
            club.name = name
            await league.do(League.add, club)
            assert [(name, 1)] == await league.read(League.clubs)


@pytest.mark.parametrize("deep", [False, True])
async def test_a_copy_of_a_row_is_inserted(autojump_clock, deep):
    """If it arrived detached, `add` would silently do nothing."""
    async with open_cluster(League) as cluster:
        league = cluster.replicas["n1"]
        club = await league.do(League.save, Club(id=1, name="Rangers"))
        await league.do(League.add, club.model_copy(update={"id": None, "name": "B"}, deep=deep))
        assert [("Rangers", 1), ("B", 0)] == await league.read(League.clubs)
