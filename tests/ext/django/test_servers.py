"""The traps of real servers, as in the tests of SQLAlchemy, and their limits on connections."""

import os

import pytest
from django.core.management import call_command
from django.db import connections, transaction

import flowactor as fa
from flowactor.ext.django import make_app, models, once, send, start
from flowactor.ext.django.hook import OwnConnections
from flowactor.ext.django.tables import Tables
from flowactor.ext.outbox.reading import has_rows_for
from flowactor.orms.django import budget
from tests.ext.conftest import MySQLDatabase, create_mysql_database, pgbouncer
from tests.ext.django import setups
from tests.ext.django.attempts import attempt
from tests.ext.django.order_notes import Order, note

pytestmark = pytest.mark.processes


@fa.workflow
async def size(document: bytes) -> int:
    return len(document)


@pytest.fixture
def relayed(databases, tmp_path):
    """A client whose ``relay()`` empties the outbox on MySQL."""
    config = fa.NodeConfig(data=tmp_path, listen="127.0.0.1:0", bootstrap=True)
    with fa.sync.Node(make_app([Order, size]), config) as node:
        yield node.client, lambda: node.client.execute("django_outbox_mysql", True)
    for model in (models.Start, models.Message, models.Journal, models.Lease):
        for alias in ("default", "mysql", "postgres"):
            model.objects.using(alias).all().delete()


def write(*names):
    with transaction.atomic("mysql"):
        for name in names:
            start(fa.call(Order.run), id=name)
            send(note("end", name))


@pytest.mark.parametrize("level", ["read committed", "serializable"])
def test_mysql_relays_beside_an_open_transaction(configure, relayed, level):
    """A wait for its rows would fail after a second."""
    impatient = "SET innodb_lock_wait_timeout = 1"
    configure("mysql", {"OPTIONS": {"isolation_level": level, "init_command": impatient}})
    (client, relay), names = relayed, [f"order-{number}" for number in range(20)]
    slow, own = connections.create_connection("mysql"), connections["mysql"]
    connections["mysql"] = slow
    slow.set_autocommit(False)
    write("slow")
    connections["mysql"] = own
    try:
        write(*names)
        relay()
        assert [client.get_handle(name).result(30) for name in names] == [["end"]] * 20
    finally:
        slow.close()


def test_mysql_takes_a_backlog_beyond_its_packet_size(relayed):
    """A dozen rows are enough to exceed it."""
    client, relay = relayed
    with transaction.atomic("mysql"):
        for number in range(12):
            start(fa.call(size, os.urandom(1_500_000)), id=str(number))
    while models.Start.objects.using("mysql").exists():
        relay()
    assert client.get_handle("11").result() == 1_500_000


def test_mysql_migrates_its_tables_and_compares_ids_exactly(configure, mysql_port, request):
    """The tables of 0.4.0 have the character set of the database, and a row that is waiting."""
    old = create_mysql_database(mysql_port, "django_latin1", "latin1")
    configure("mysql", {"NAME": old.name})
    call_command("migrate", "flowactor", "0002", database="mysql", verbosity=0)
    with transaction.atomic("mysql"):
        start(fa.call("not_deployed"), id="link-é")
        send(fa.Message.cancel("link-é"))
        models.Start.objects.using("mysql").update(due=1e11)
    call_command("migrate", "flowactor", database="mysql", verbosity=0)
    others = ["link-É", "link-e", "link-é ", "link-🔗"]
    assert [x for x in ("link-é", *others) if has_rows_for(Tables("mysql"), x)] == ["link-é"]
    write(*others)
    client, relay = request.getfixturevalue("relayed")
    relay()
    assert [client.get_handle(name).result(30) for name in others] == [["end"]] * 4
    assert old.execute("SELECT workflow_id FROM flowactor_message") == (("link-é",),)


def query(text, alias="postgres", parameters=None):
    with connections[alias].cursor() as cursor:
        cursor.execute(text, parameters)
        return cursor.fetchone() if cursor.description else None


@pytest.mark.parametrize("is_pooled", [False, True], ids=["direct", "pgbouncer"])
def test_a_setting_reaches_callbacks_but_no_client_of_pgbouncer(configure, is_pooled):
    """Behind a pooler, a callback may get any session, so it cannot count on the setting."""
    configure("postgres", setups.PGBOUNCER if is_pooled else {})
    state, seen = "SELECT current_setting('search_path'), current_setting('app.tenant', true)", []

    @once(using="postgres")
    def step() -> None:
        query("SET search_path = acme")
        query("SELECT set_config(%s, %s, false)", parameters=["app.tenant", "acme"])
        transaction.on_commit(lambda: seen.append(query(state)), "postgres")

    attempt(step, key=f"setting {is_pooled}")
    assert "acme" not in query(state)
    assert is_pooled or seen == [("acme", "acme")]


@pytest.mark.parametrize("changes", [{}, setups.PGBOUNCER], ids=["direct", "pgbouncer"])
def test_once_commits_durably(configure, changes, request):
    """A deferred trigger notes the setting at the commit."""
    configure("postgres", changes)
    query("""
        DROP TABLE IF EXISTS seen; CREATE TABLE seen (durability text);
        CREATE OR REPLACE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            UPDATE seen SET durability = current_setting('synchronous_commit'); RETURN NULL; END $$;
        CREATE CONSTRAINT TRIGGER at_commit AFTER INSERT ON seen INITIALLY DEFERRED
            FOR EACH ROW EXECUTE FUNCTION note()
    """)

    @once(using="postgres")
    def step() -> None:
        query("SET LOCAL synchronous_commit = off; INSERT INTO seen DEFAULT VALUES")

    attempt(step, key=request.node.name)
    assert query("SELECT durability FROM seen") == ("on",)


def test_mysql_notices_a_transaction_that_was_rolled_back(databases):
    """InnoDB does that after a deadlock, and lets the step go on in a new transaction."""

    @once(using="mysql")
    def step() -> None:
        query("ROLLBACK", "mysql")

    with pytest.raises(fa.NonRetryableError, match="has rolled back its transaction"):
        attempt(step, key="deadlock")


def test_an_untested_database_gets_a_warning(databases, caplog, monkeypatch):
    """The node says so when it starts."""
    make_app()
    assert not caplog.text
    monkeypatch.setattr(connections["legacy"], "vendor", "oracle")
    make_app()
    assert "'legacy' is oracle, which flowactor has never been tested with" in caplog.text


@fa.step(retry=fa.FAIL_ON_ERROR)
def hold(alias: str) -> int:
    query("SELECT sleep(0.2)" if alias == "mysql" else "SELECT pg_sleep(0.2)", alias)
    return len(budget._BUDGETS[alias].holders)


@fa.workflow
async def crowd(alias: str, count: int) -> int:
    return max(await fa.gather(*(hold(alias) for _ in range(count))))


def most_connections(folder, alias, count):
    app = fa.App([crowd], around=[OwnConnections()])
    config = fa.NodeConfig(data=folder, listen="127.0.0.1:0", bootstrap=True)
    budget._BUDGETS.clear()
    with fa.sync.Node(app, config) as node:
        return node.client.execute(crowd, alias, count)


@pytest.mark.parametrize("whose", ["server", "account"])
def test_steps_stay_within_the_limits_of_mysql(configure, mysql_port, tmp_path, whose):
    """No step fails for lack of a connection, and several run at once."""
    server = MySQLDatabase(mysql_port)
    limit = "WITH MAX_USER_CONNECTIONS 20" if whose == "account" else ""
    server.execute(f"CREATE USER of_{whose}@'127.0.0.1' {limit}")
    server.execute(f"GRANT SELECT ON django.* TO of_{whose}@'127.0.0.1'")
    configure("mysql", {"USER": f"of_{whose}"})
    ((used,),) = server.execute("SELECT count(*) FROM information_schema.processlist")
    server.execute(f"SET GLOBAL max_connections = {151 if limit else used + 20}")
    try:
        assert 3 <= most_connections(tmp_path, "mysql", 50) <= 16
    finally:
        server.execute("SET GLOBAL max_connections = 151")


def test_steps_stay_within_the_limit_of_pgbouncer(configure, postgres_port, tmp_path):
    """The server has room, but it sees only the pooler's few connections."""
    with pgbouncer(postgres_port, default_pool_size=10) as port:
        configure("postgres", {"PORT": port})
        assert 10 < most_connections(tmp_path, "postgres", 150) <= 50
        setups.disconnect()
