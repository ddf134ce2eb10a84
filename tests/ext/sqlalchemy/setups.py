"""The ways in which real projects set up their engines and sessions.

The fixture ``project`` gives each of them, on each kind of database. All have the same interface:
``project.db``, ``project.request(function)``, ``project.once(function)``, ``project.entries()``.
"""

import asyncio
import functools
import inspect
import sys
from contextlib import ExitStack, nullcontext

import flask
import flask_sqlalchemy
import pytest
import sqlalchemy as sql
import sqlmodel.ext.asyncio.session
from sqlalchemy.ext.asyncio import async_scoped_session, async_sessionmaker, create_async_engine
from sqlalchemy.orm import Session, scoped_session, sessionmaker

from flowactor.ext.sqlalchemy import Database
from tests.ext.sqlalchemy.shop import Base, Entry, async_url

TENANT = "acme"


def watch_statements(tick):
    """For ``killing.is_killed``."""
    for name in ("before_cursor_execute", "commit"):
        sql.event.listen(sql.Engine, name, tick)


class Project(ExitStack):
    """A plain ``sessionmaker``. Subclasses change ``make_sessions`` or the attributes.

    Attributes:
        engine: the engine of ``db``.
        observer: an engine of the test for the same database, without a pool.
        other: an engine for an unrelated database with the same tables.
        schema: where the application's rows belong. The tenant also has copies of our tables.
    """

    is_async = False
    schema = None

    def __init__(self, url, folder):
        super().__init__()
        self.url, self.folder, self.is_sqlite = url, folder, url.startswith("sqlite")
        self.observer = self.create_engine(poolclass=sql.NullPool)
        self.other = sql.create_engine(f"sqlite:///{folder}/other.db", poolclass=sql.NullPool)
        self.engine = self.make_engine()
        self.sessions = self.make_sessions()
        self.db = Database(self.engine, Base.metadata, session_factory=self.sessions)
        Base.metadata.create_all(self.observer)
        Base.metadata.create_all(self.other)
        if self.schema and not self.is_sqlite:
            with self.observer.begin() as connection:
                if url.startswith("mysql"):  # there, a schema belongs to the whole server
                    connection.execute(sql.schema.DropSchema(TENANT, if_exists=True))
                connection.execute(sql.schema.CreateSchema(TENANT))
        if self.schema:
            Base.metadata.create_all(in_schema(self.observer, TENANT))

    def create_engine(self, **options):
        engine = sql.create_engine(self.url, **options)
        self.callback(engine.dispose)
        if self.schema and self.is_sqlite:
            attach = f"ATTACH '{self.folder}/{TENANT}.db' AS {TENANT}"
            sql.event.listen(engine, "connect", lambda driver, _: driver.execute(attach))
        return engine

    def make_engine(self):
        if not self.is_async:
            return self.create_engine()
        return create_async_engine(async_url(self.url), poolclass=sql.NullPool)

    def make_sessions(self):
        return sessionmaker(self.engine)

    def surroundings(self):
        """What a request or a hook provides around the application's code."""
        return nullcontext()

    def before_fork(self):
        """Close the pooled connections, which a child process must not share."""
        if not self.is_async:
            self.engine.dispose()

    def request(self, function, *, commit=True):
        """Call ``function(session)`` as a view would, and await its result if that is needed."""

        async def view():
            async with self.sessions() as session:
                await function(session)
                await (session.commit() if commit else session.rollback())

        if self.is_async:
            return asyncio.run(view())
        with self.surroundings(), self.sessions() as session:
            function(session)
            return session.commit() if commit else session.rollback()

    def once(self, function):
        """``db.once`` of a plain function. The result is a plain function in every set-up."""

        async def twin(session, *args):
            return await session.run_sync(function, *args)

        twin.__signature__ = inspect.signature(function)
        twin.__annotations__ = function.__annotations__
        step = self.db.once(twin if self.is_async else function)

        def call(*args):
            with self.surroundings():
                return asyncio.run(step(*args)) if self.is_async else step(*args)

        return call

    def column(self, column, schema=None):
        with in_schema(self.observer, schema).connect() as connection:
            return list(connection.scalars(sql.select(column).order_by(column)))

    def entries(self):
        return self.column(Entry.text, self.schema)


def in_schema(engine, schema):
    return engine.execution_options(schema_translate_map={None: schema}) if schema else engine


class OwnGetBind(Project):
    def make_sessions(self):
        engine = self.engine

        class Routing(Session):
            def get_bind(self, *_, **__):
                return engine

        return sessionmaker(class_=Routing)


class Binds(Project):
    """The default bind is the other database."""

    def make_sessions(self):
        return sessionmaker(self.other, binds={Entry: self.engine})


class SecondEngine(Project):
    def make_sessions(self):
        return sessionmaker(self.create_engine())


class Scoped(Project):
    """The function ignores its argument, and uses the global session."""

    def make_sessions(self):
        return scoped_session(sessionmaker(self.engine))

    def once(self, function):
        return super().once(functools.wraps(function)(lambda _, *a: function(self.sessions, *a)))


class Flask(Scoped):
    def make_engine(self):
        self.app = flask.Flask(__name__)
        self.app.config["SQLALCHEMY_DATABASE_URI"] = self.url
        self.extension = flask_sqlalchemy.SQLAlchemy(self.app)
        with self.surroundings():
            self.callback(self.extension.engine.dispose)
            return self.extension.engine

    def make_sessions(self):
        return self.extension.session

    def surroundings(self):
        return self.app.app_context()


class DriverAutocommit(Project):
    """A request turns it off for its own transaction."""

    def make_engine(self):
        option = {"isolation_level": None} if self.is_sqlite else {"autocommit": True}
        if self.is_sqlite and sys.version_info >= (3, 12):
            option = {"autocommit": True}
        return self.create_engine(connect_args=option)

    def request(self, function, *, commit=True):
        with Session(self.observer) as session:
            function(session)
            return session.commit() if commit else session.rollback()


class Serializable(Project):
    def make_engine(self):
        return self.create_engine(isolation_level="SERIALIZABLE")


class TranslatedSchema(Project):
    schema = TENANT

    def make_sessions(self):
        return sessionmaker(in_schema(self.engine, TENANT))


class SearchPath(Project):
    """Not for SQLite. A request leaves its tenant on the pooled connection."""

    schema = TENANT

    def make_sessions(self):
        sessions = sessionmaker(self.engine)

        @sql.event.listens_for(sessions, "after_begin")
        def select_tenant(session, transaction, connection):
            verb = "USE" if connection.dialect.name == "mysql" else "SET search_path TO"
            connection.exec_driver_sql(f"{verb} {TENANT}")

        return sessions


class SQLModel(Project):
    is_async = True

    def make_sessions(self):
        return async_sessionmaker(self.engine, class_=sqlmodel.ext.asyncio.session.AsyncSession)


class AsyncScoped(Project):
    is_async = True

    def make_sessions(self):
        return async_scoped_session(async_sessionmaker(self.engine), asyncio.current_task)


KINDS = (
    *(Project, OwnGetBind, Binds, SecondEngine, Scoped, Flask, DriverAutocommit, Serializable),
    *(TranslatedSchema, SearchPath, SQLModel, AsyncScoped),
)
SETUPS = [
    pytest.param((kind, database), id=f"{kind.__name__}-{database}")
    for kind in KINDS
    for database in ("sqlite", "postgres", "mysql", "pgbouncer")
    # Behind PgBouncer, a request that leaves its tenant would pass it on to the observer.
    if kind is not SearchPath or database in ("postgres", "mysql")
]
