"""``once`` and ``start`` keep their promises with every kind of session, or refuse it."""

import itertools
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest
import sqlalchemy as sql
from sqlalchemy.orm import Session, sessionmaker

import flowactor as fa
from flowactor.ext.sqlalchemy import Database
from tests.ext.killing import is_killed
from tests.ext.sqlalchemy import setups
from tests.ext.sqlalchemy.attempts import attempt
from tests.ext.sqlalchemy.setups import TENANT
from tests.ext.sqlalchemy.shop import Base, Entry, write

pytestmark = pytest.mark.processes
both_databases = pytest.mark.parametrize("database", ["sqlite", "postgres"])
CALL = fa.call("ship")


def write_twice(session, text: str) -> int:
    write(session, text)
    session.commit()
    return write(session, text).attempt


def test_once_and_start_in_each_setup(project):
    """Only what commits has an effect, and flowactor's rows are where the relay reads."""
    db = project.db
    project.request(lambda session: db.start(session, CALL, id="no"), commit=False)
    project.request(lambda session: db.start(session, CALL, id="yes"))

    @project.once
    def pay(session) -> int:
        if write_twice(session, "a") == 1:
            session.commit()
            raise ConnectionError
        return fa.step_info().attempt

    with pytest.raises(ConnectionError):
        attempt(pay)
    assert [attempt(pay, number=2), attempt(pay, number=3)] == [2, 2]
    assert project.entries() == ["a", "a"]
    assert len(project.column(db.steps.c.key)) == 1
    assert project.column(db.starts.c.id) == ["yes"]


def test_once_is_killed_at_every_statement(project):
    """The next attempt always ends with exactly one set of writes, and returns its result."""
    step, expected, winners = project.once(write_twice), [], []
    for number in itertools.count():
        key = f"{number:03}"
        project.before_fork()
        if not is_killed(number, lambda k=key: attempt(step, k, key=k), setups.watch_statements):
            break
        winners.append(attempt(step, key, key=key, number=2))
        expected += [key, key]
        assert project.entries() == expected
    assert winners[-1] == 1
    assert winners[0] == 2


def once_with(project, factory):
    return Database(project.engine, Base.metadata, session_factory=factory).once


@pytest.mark.parametrize("way", ["get_bind", "binds", "bind", "connection", "caught"])
def test_another_database_can_be_read_but_not_written(make_project, way):
    """The step fails without a write in either database, even if it catches the refusal."""
    project = make_project(setups.Project, "sqlite")
    other, found = project.other, []

    class Routing(Session):
        def get_bind(self, *_, **__):
            return other

    options = {"get_bind": {"class_": Routing}, "binds": {"binds": {Entry: other}}}
    options["connection"] = {}

    @once_with(project, sessionmaker(**options.get(way, {"bind": other})))
    def pay(session) -> None:
        target = session.connection({"bind": other}) if way == "connection" else session
        found.extend(target.scalars(sql.select(sql.func.count(Entry.id))))
        with suppress(fa.NonRetryableError if way == "caught" else ()):
            target.execute(sql.insert(Entry).values(text="a"))

    with pytest.raises(fa.NonRetryableError, match=r"tried to write to .*other\.db"):
        attempt(pay)
    assert found == [0]
    assert project.entries() == project.column(project.db.steps.c.key) == []
    with other.connect() as connection:
        assert connection.scalars(sql.select(Entry.text)).all() == []


def test_a_select_cannot_write_on_another_connection(make_project):
    """An engine with another search path is not replaced by the step's connection."""
    project = make_project(setups.SearchPath, "postgres")
    tenant = project.create_engine(connect_args={"options": f"-csearch_path={TENANT}"})

    @once_with(project, sessionmaker(tenant))
    def pay(session) -> None:
        session.execute(sql.text("SELECT nextval('entries_id_seq')"))

    with pytest.raises(sql.exc.DBAPIError, match="read-only"):
        attempt(pay)


def test_a_second_app_context_cannot_write(make_project):
    """Flask-SQLAlchemy gives it another session. Afterwards, the request has its own again."""
    project = make_project(setups.Flask, "postgres")

    @project.db.once
    def pay(_) -> None:
        with project.app.app_context():
            write(project.sessions, "a")

    with project.app.app_context():
        own = project.sessions()
        with pytest.raises(fa.NonRetryableError, match="outside its transaction"):
            attempt(pay)
        assert project.sessions() is own
    project.request(lambda session: session.add(Entry(text="b")))
    assert project.entries() == ["b"]


def test_a_factory_may_use_its_session_only_in_the_steps_transaction(make_project):
    """Whatever it has done on another connection would be lost."""
    project = make_project(setups.TranslatedSchema, "sqlite")

    def for_tenant(**options):
        session = Session(**options or {"bind": project.engine})
        session.connection(execution_options={"schema_translate_map": {None: TENANT}})
        return session

    attempt(once_with(project, for_tenant)(write), "a")
    with pytest.raises(fa.NonRetryableError, match="already in another transaction"):
        attempt(once_with(project, lambda **_: for_tenant())(write), "b", key="b")
    assert project.entries() == ["a"]


@both_databases
def test_a_start_in_another_database_is_refused(make_project, database):
    """No relay of this ``Database`` would find the row."""
    project = make_project(setups.Project, database)
    other = project.other
    if database == "postgres":
        other = sql.create_engine(project.engine.url.set(database="postgres"))
        project.callback(other.dispose)
    for target in (Session(other), other.connect(), Session()):
        with target, pytest.raises(fa.InvalidInput, match="but the relay of this Database reads"):
            project.db.start(target, CALL, id="a")


def test_tables_that_only_tenants_have_are_refused(make_project):
    """The relay would not find them."""
    project = make_project(setups.SearchPath, "postgres")
    Base.metadata.drop_all(project.observer)
    with pytest.raises(fa.ConfigurationError, match="does not search there"):
        project.request(lambda session: project.db.start(session, CALL, id="a"))


def test_an_engine_may_have_a_schema_of_its_own(make_project):
    """Its tables are used, although the schema ``public`` has copies."""
    project = make_project(setups.SearchPath, "postgres")
    engine = project.create_engine()

    @sql.event.listens_for(engine, "connect")
    def select_schema(driver, _):
        driver.execute(f"SET search_path TO {TENANT}")
        driver.commit()

    db = Database(engine, Base.metadata)
    with project.observer.begin() as connection:
        db.start(connection, CALL, id="a")
    assert project.column(db.starts.c.id, TENANT) == ["a"]


@pytest.mark.parametrize(
    "statement",
    [
        f"SET search_path TO {TENANT}",
        f"SET LOCAL search_path TO {TENANT}",
        f"DO $$ BEGIN SET search_path TO {TENANT}; END $$",
        f"SELECT set_config('app.tenant', '{TENANT}', false)",
    ],
    ids=["set", "local", "hidden", "custom"],
)
def test_no_step_inherits_a_tenant(make_project, statement):
    """A setting that ends with the transaction does not cost the pool its connection."""
    project = make_project(setups.SearchPath, "postgres")
    query = "SELECT pg_backend_pid(), current_schema(), current_setting('app.tenant', true)"

    @once_with(project, None)
    def step(session, first: str) -> list:
        session.execute(sql.text(first))
        return list(session.execute(sql.text(query)).one())

    before, after = attempt(step, statement), attempt(step, "SELECT 1", key="b")
    assert TENANT in before
    assert after[1:] == ["public", None]
    assert (before[0] == after[0]) == ("LOCAL" in statement)
    assert len(project.column(project.db.steps.c.key)) == 2


@both_databases
def test_the_driver_stays_in_autocommit_mode(make_project, database):
    """The application's later writes on the same pooled connection still commit."""
    project = make_project(setups.DriverAutocommit, database)
    step = project.once(write)
    for text in ("a", "a", None):  # it writes, finds the result, and fails
        with suppress(sql.exc.IntegrityError):
            attempt(step, text, key=str(text))
        with project.engine.connect() as connection:
            connection.execute(sql.insert(Entry).values(text="later"))
    assert project.entries() == ["a", "later", "later", "later"]


@pytest.mark.parametrize("kind", [setups.Project, setups.SQLModel])
def test_listeners_run_after_the_real_commit(make_project, kind):
    """They run once, see the committed rows, and do not run if the step fails."""
    project, seen = make_project(kind, "sqlite"), []

    @project.once
    def pay(session) -> None:
        sql.event.listen(session, "after_commit", lambda _: seen.append(project.entries()))
        with session.begin():
            write(session, "a")
        session.begin_nested()
        if write(session, "b").attempt == 1:
            session.commit()
            raise ConnectionError

    with pytest.raises(ConnectionError):
        attempt(pay)
    attempt(pay, number=2)
    assert seen == [["a", "b"]]


def test_a_listener_that_fails_fails_the_step_for_good(make_project):
    """A retry would return the stored result, as if the listener had succeeded."""
    project = make_project(setups.Project, "sqlite")
    sql.event.listen(project.sessions, "after_commit", lambda _: 1 / 0)
    with pytest.raises(fa.NonRetryableError, match=r"has committed .* ZeroDivisionError"):
        attempt(project.once(write), "a")
    assert project.entries() == ["a"]


def test_steps_do_not_conflict_at_serializable(make_project):
    """PostgreSQL scans a small table as a whole, so the steps must not read it."""
    project, together = make_project(setups.Serializable, "postgres"), threading.Barrier(4)
    db = project.db

    @project.once
    def pay(session, text: str) -> None:
        write(session, text)
        db.start(session, CALL, id=text)
        if text != "first":
            together.wait(60)

    attempt(pay, "first")
    with project.observer.begin() as connection:
        connection.exec_driver_sql("ANALYZE")
    # All four have stored their results before the first one commits.
    sql.event.listen(project.engine, "commit", lambda _: together.wait(10))
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda key: attempt(pay, key, key=key), "bcde"))
    assert project.entries() == [*"bcde", "first"]
