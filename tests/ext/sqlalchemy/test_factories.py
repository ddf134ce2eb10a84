"""Naming a database is the whole set-up, even if its engine is created after the import."""

import functools
import importlib
import pickle
import sys
from concurrent.futures import ThreadPoolExecutor

import flask
import pytest
import sqlalchemy as sql
import trio
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.orm import Session, sessionmaker

import flowactor as fa
from flowactor.ext.sqlalchemy import Database
from flowactor.steps.task_modules import load_project_for_host
from flowactor.testing import step_attempt
from tests.ext.sqlalchemy.shop import Base, Entry, async_url, write
from tests.waiting import until, until_async


def node_of(app, folder):
    config = fa.NodeConfig(data=folder / "node", listen="127.0.0.1:0", bootstrap=True)
    return fa.sync.Node(app, config)


@pytest.mark.parametrize("is_async", [False, True])
def test_a_function_provides_the_engine(small_shop, is_async):
    """It is not called during the import. The app needs nothing but ``databases``."""
    shop, engines = small_shop, []
    shop.is_async, shop.db = is_async, Database(lambda: engines[0], Base.metadata)
    book = fa.step(name="book")(shop.once(write))
    app = fa.App([book], databases=[shop.db], loop="asyncio")
    url = async_url(shop.url)
    engines.append(create_async_engine(url, poolclass=sql.NullPool) if is_async else shop.engine)
    with Session(shop.engine) as session, session.begin():
        shop.db.start(session, fa.call(book.run, "a"))
    with node_of(app, shop.folder) as node:
        node.client.schedules.trigger("outbox")
        assert until(shop.entries) == ["a"]


def test_an_unsuitable_function_is_refused(small_shop):
    """A new pool for each poll would exhaust the server."""
    create = functools.partial(sql.create_engine, small_shop.url)
    for function, advice in ((create, "functools.cache"), (lambda: None, "must return an engine")):
        with pytest.raises(fa.ConfigurationError, match=advice), Session() as session:
            Database(function, Base.metadata).send(session, fa.Message.cancel("a"))
    with pytest.raises(fa.ConfigurationError, match="not a sessionmaker"):
        Database(sessionmaker(), Base.metadata)
    db = Database(
        functools.cache(lambda: create_async_engine(async_url(small_shop.url))), Base.metadata
    )
    with pytest.raises(fa.ConfigurationError, match="must be an async function"), step_attempt():
        db.once(write)("a")


@pytest.mark.parametrize(
    ("given", "advice"),
    [
        (lambda shop: shop.db, "must be a list"),
        (lambda shop: [shop.engine], "an object of the type Engine"),
        (lambda shop: [shop.db, shop.database()], "its own name="),
    ],
)
def test_wrong_databases_are_refused(small_shop, given, advice):
    """The error shows what to write."""
    with pytest.raises(fa.ConfigurationError, match=advice):
        fa.App([], databases=given(small_shop))


@pytest.fixture
def site(small_shop):
    """A Flask-SQLAlchemy object, its application factory, and the applications that it has made."""
    orm, made = SQLAlchemy(), []

    def create_app(url=small_shop.url):
        web = flask.Flask(f"site{len(made)}")
        web.config["SQLALCHEMY_DATABASE_URI"] = url
        orm.init_app(web)
        made.append(web)
        return web

    yield orm, create_app, made
    for web in made:
        with web.app_context():
            orm.engine.dispose()


def test_a_node_calls_the_flask_factory_once(small_shop, site):
    """Steps get an app context, and ``once`` covers the global session."""
    orm, create_app, made = site
    db = Database(orm, flask_app=create_app)

    @fa.step
    @db.once
    def book(_session, text: str) -> None:
        orm.session.add(Entry(text=f"{text} in {flask.current_app.name}"))

    app = fa.App([book], databases=[db])
    assert made == []
    with node_of(app, small_shop.folder) as node:
        with made[0].app_context():
            db.start(orm.session, fa.call(book.run, "a"))
            orm.session.commit()
        node.client.execute("outbox")
        assert until(small_shop.entries) == ["a in site0"]
    assert len(made) == 1


def test_each_flask_test_gets_its_own_database(small_shop, site):
    """A request uses its own application, and a step the newest. The factory is left alone."""
    orm, create_app, made = site
    db = Database(orm, flask_app="no_such_module:create_app")
    for name in "ab":
        with create_app(f"sqlite:///{small_shop.folder}/{name}.db").app_context():
            orm.create_all()
    for web, count in zip(made, (1, 2), strict=True):
        with web.app_context():
            for _ in range(count):
                db.send(orm.session, fa.Message.cancel("a"))
            orm.session.commit()
    (hook,) = db.hooks
    for each in (hook, pickle.loads(pickle.dumps(hook))):
        with each(fa.Invocation("step", "count")):
            assert len(orm.session.execute(db.messages.select()).all()) == 2


@pytest.mark.parametrize(
    ("flask_app", "advice"),
    [
        (None, "Name your application factory"),
        ("no_such_module:create_app", "cannot be imported"),
        (lambda: flask.Flask("other"), "has not called init_app"),
    ],
)
def test_a_missing_flask_application_is_explained(flask_app, advice):
    """As soon as the engine is needed."""
    db = Database(SQLAlchemy(), flask_app=flask_app)
    with pytest.raises(fa.ConfigurationError, match=advice), Session() as session:
        db.send(session, fa.Message.cancel("a"))


@pytest.mark.parametrize("version", ["1.4.54", "2.0.9", "2.0.42"])
def test_an_old_sqlalchemy_is_refused(monkeypatch, version):
    """The error comes before any import that such a version would break."""
    monkeypatch.setattr(sql, "__version__", version)
    monkeypatch.delitem(sys.modules, "flowactor.ext.sqlalchemy")
    with pytest.raises(ImportError, match=f"2.0.43 or later, but {version} is installed"):
        importlib.import_module("flowactor.ext.sqlalchemy")


@pytest.mark.parametrize(("name", "loads"), [("__channelexec__", 1), (__name__, 0)])
def test_an_import_postpones_only_a_project_that_declares_nothing(site, name, loads):
    """The top level of code that is not a module, as in a worker of pytest-xdist, does not."""
    orm, create_app, made = site
    loaded = []

    class Project:
        def __flowactor_load__(self, task):
            loaded.append(task)

    hooks = [Project(), *Database(orm, flask_app=create_app).hooks]
    exec("load(hooks)", {"__name__": name, "load": load_project_for_host, "hooks": hooks})
    assert (len(loaded), len(made)) == (loads, 1)


def test_a_factory_must_not_start_the_node_before_init_app(small_shop):
    """The node would call the factory again, without end."""

    def create_app():
        node_of(app, small_shop.folder).start()

    app = fa.App(databases=[Database(SQLAlchemy(), flask_app=create_app)])
    with pytest.raises(fa.ConfigurationError, match="call init_app first"):
        create_app()


@pytest.mark.parametrize("host", ["async", "thread"])
def test_an_embedded_node_has_the_schedules_that_the_factory_declares(small_shop, site, host):
    """If the relay were the first to call the factory, it would be too late to declare them."""
    orm, create_app, _ = site

    def create_app_with_tasks():
        @app.task(schedule={"name": "nightly", "cron": "0 3 1 1 *"})
        def clean() -> None: ...

        return create_app()

    app = fa.App(databases=[Database(orm, flask_app=create_app_with_tasks)])

    def has_both(schedules):  # each is listed once its actor has handled the declaration
        return [each.name for each in schedules] == ["nightly", "outbox"]

    async def in_event_loop():
        config = fa.NodeConfig(
            data=small_shop.folder / "node", listen="127.0.0.1:0", bootstrap=True
        )
        async with fa.Node(app, config) as node:
            return await until_async(node.client.schedules.list, accepts=has_both)

    def in_thread():
        with node_of(app, small_shop.folder) as node:
            return until(lambda: has_both(node.client.schedules.list()))

    with ThreadPoolExecutor(1) as pool:
        assert trio.run(in_event_loop) if host == "async" else pool.submit(in_thread).result()
