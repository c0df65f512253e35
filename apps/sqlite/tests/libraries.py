"""Ordinary uses of ten libraries. Each gets the name of a database, and returns some results."""

# ruff: noqa: ICN001, PLC0415 - each use imports its library, and is written as its users write
# mypy: ignore-errors

import asyncio
import datetime
import uuid


def job():
    pass


def apscheduler(path):
    from apscheduler.jobstores.sqlalchemy import SQLAlchemyJobStore
    from apscheduler.schedulers.background import BackgroundScheduler

    store = SQLAlchemyJobStore(f"sqlite:///{path}")
    scheduler = BackgroundScheduler(jobstores={"default": store}, timezone="UTC")
    scheduler.start(paused=True)
    try:
        scheduler.add_job(job, "interval", minutes=5, id="report")
        scheduler.add_job(job, "cron", hour=3, id="backup")
        scheduler.remove_job("backup")
        return [job.id for job in scheduler.get_jobs()]
    finally:
        scheduler.shutdown()


def huey(path):
    from huey import SqliteHuey

    queue = SqliteHuey(filename=path)
    add = queue.task(name="add")(lambda a, b: a + b)
    result, _ = add(1, 2), add(3, 4)
    queue.execute(queue.dequeue())
    return [result.get(), queue.pending_count()]


def diskcache(path):
    from diskcache import Cache

    with Cache(path.removesuffix("/cache.db"), disk_min_file_size=1 << 30) as cache:
        cache.set("a", {"x": 1}, expire=60)
        return [cache.incr("n"), cache.incr("n"), cache.get("a"), len(cache)]


def peewee(path):
    import peewee as p

    db = p.SqliteDatabase(path, pragmas={"journal_mode": "wal", "foreign_keys": 1})

    class User(db.Model):
        name = p.TextField(unique=True)

    class Tweet(db.Model):
        user = p.ForeignKeyField(User, backref="tweets")
        created = p.DateTimeField(default=datetime.datetime.now)

    db.create_tables([User, Tweet])
    with db.atomic():
        user, _ = User.get_or_create(name="ada")
        Tweet.create(user=user)
    result = [user.tweets.count()]
    db.close()
    return result


def django(path):
    import django as framework
    from django.conf import settings
    from django.core.management import call_command
    from django.db import connections

    if not settings.configured:
        apps = [f"django.contrib.{name}" for name in ("auth", "contenttypes", "sessions")]
        database = {"ENGINE": "django.db.backends.sqlite3", "NAME": path}
        settings.configure(DATABASES={"default": database}, INSTALLED_APPS=apps, SECRET_KEY="x")
        framework.setup()
    from django.contrib.auth.models import Group, User
    from django.contrib.sessions.backends.db import SessionStore

    call_command("migrate", verbosity=0)
    User.objects.create_user("ada", password="pear").groups.add(Group.objects.create(name="staff"))
    session = SessionStore()
    session["cart"] = [1, 2]
    session.create()
    result = [
        User.objects.filter(groups__name="staff").count(),
        SessionStore(session.session_key)["cart"],
    ]
    connections.close_all()
    return result


def sqlite_utils(path):
    from sqlite_utils import Database

    db = Database(path)
    db["dogs"].insert_all(
        [{"id": 1, "name": "Cleo", "age": "4"}, {"id": 2, "name": "Rex", "age": "2"}], pk="id"
    )
    db["dogs"].transform(types={"age": int})
    db["dogs"].enable_fts(["name"], create_triggers=True)
    db["dogs"].upsert({"id": 2, "name": "Pancakes"}, pk="id")
    return [row["age"] for row in db["dogs"].search("pancakes")]


def langgraph(path):
    from langgraph.checkpoint.sqlite import SqliteSaver
    from langgraph.graph import START, StateGraph

    builder = StateGraph(int).add_node("add", lambda x: x + 1).add_edge(START, "add")
    with SqliteSaver.from_conn_string(path) as saver:
        graph, config = builder.compile(checkpointer=saver), {"configurable": {"thread_id": "1"}}
        return [graph.invoke(1, config), len(list(graph.get_state_history(config)))]


def optuna(path):
    import optuna as o

    o.logging.set_verbosity(o.logging.ERROR)
    storage = o.storages.RDBStorage(f"sqlite:///{path}")
    study = o.create_study(study_name="s", storage=storage, sampler=o.samplers.RandomSampler(1))
    study.optimize(lambda trial: trial.suggest_int("x", 0, 9) ** 2, n_trials=3)
    return [len(study.trials), study.best_value]


def sqlmodel(path):
    import sqlmodel as m

    class Hero(m.SQLModel, table=True):
        id: uuid.UUID = m.Field(default_factory=uuid.uuid4, primary_key=True)
        name: str = m.Field(index=True)

    engine = m.create_engine(f"sqlite:///{path}")
    m.SQLModel.metadata.create_all(engine)
    with m.Session(engine) as session:
        session.add(hero := Hero(name="Deadpond"))
        session.commit()
        session.refresh(hero)
        return [hero.name, len(session.exec(m.select(Hero)).all())]


def aiosqlite(path):
    import aiosqlite as a

    async def main():
        async with a.connect(path) as db:
            await db.execute("CREATE TABLE notes (text)")
            await db.execute("INSERT INTO notes VALUES ('pear')")
            await db.commit()
            return [row[0] for row in await db.execute_fetchall("SELECT * FROM notes")]

    return asyncio.run(main())
