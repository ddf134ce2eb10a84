"""A database with one table, and a real node, for each kind of database and engine."""

import functools
import inspect
import subprocess
import sys
from contextlib import ExitStack
from dataclasses import dataclass

import sqlalchemy as sql
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

import flowactor as fa
from flowactor.ext.sqlalchemy import Database
from tests.ext.conftest import free_port

ONE_ATTEMPT = fa.FAIL_ON_ERROR
SOON = fa.RetryPolicy(initial_interval=0.01, maximum_attempts=3)


class Base(DeclarativeBase):
    pass


class Entry(Base):
    __tablename__ = "entries"
    id: Mapped[int] = mapped_column(primary_key=True)
    text: Mapped[str] = mapped_column(sql.Text)


@dataclass
class Receipt:
    entry: int
    attempt: int


def write(session, text: str) -> Receipt:
    session.add(entry := Entry(text=text))
    session.flush()
    return Receipt(entry.id, fa.step_info().attempt)


def async_url(url):
    return url.replace("sqlite:", "sqlite+aiosqlite:").replace("+pymysql", "+asyncmy")


def restore(shop, name):
    address = f"127.0.0.1:{free_port()}"
    words = ["restore", shop.folder / "backups", "--data", shop.folder / name]
    command = [sys.executable, "-m", "flowactor", "backup", *words, "--listen", address]
    subprocess.run(command, check=True, capture_output=True)


class Shop(ExitStack):
    def __init__(self, folder, url, *, is_async):
        super().__init__()
        self.folder, self.url, self.is_async = folder, url, is_async
        self.engine = sql.create_engine(url)
        self.callback(self.engine.dispose)
        self.db = self.database()
        Base.metadata.create_all(self.engine)

    def database(self, engine_options=(), **options):
        create, url = sql.create_engine, self.url
        if self.is_async:
            create, url = create_async_engine, async_url(url)
        engine = create(url, poolclass=sql.NullPool, **dict(engine_options))
        return Database(engine, Base.metadata, **options)

    def once(self, function):
        """``db.once`` of a plain function, or of its async twin."""
        if not self.is_async:
            return self.db.once(function)

        async def twin(session, *args):
            return await session.run_sync(function, *args)

        functools.update_wrapper(twin, function)
        del twin.__wrapped__
        twin.__signature__ = inspect.signature(function)
        return self.db.once(twin)

    def then(self, after, function):
        """Call ``after`` once the transaction has committed, but before the step returns."""

        def plain(*args):
            return after(function(*args))

        async def awaited(*args):
            return after(await function(*args))

        return functools.wraps(function)(awaited if self.is_async else plain)

    def client(self, *workflows, **options):
        app = fa.App([*workflows, self.db.relay], loop="asyncio", **options)
        config = fa.NodeConfig(data=self.folder / "node", listen="127.0.0.1:0", bootstrap=True)
        return self.enter_context(fa.sync.Node(app, config)).client

    def column(self, column):
        with self.engine.connect() as connection:
            return list(connection.scalars(sql.select(column).order_by(column)))

    def entries(self):
        return self.column(Entry.text)
