"""With keys, no value that a node has handled stays readable in a file or a table."""

import json
import subprocess
import sys

import pytest
import sqlalchemy as sql
from sqlalchemy.orm import Session

import flowactor as fa
from flowactor.ext.outbox import needed_keys
from flowactor.ext.sqlalchemy import Database
from flowactor.limits import LEVEL
from flowactor.security.key_file import change_ring
from flowactor.security.keys import KeyRing
from tests.ext.planted_secret import SECRET, files_with_secret, tables_with_secret
from tests.ext.sqlalchemy.shop import ONE_ATTEMPT, SOON, Base, Entry, restore
from tests.waiting import until

pytestmark = pytest.mark.long

K1 = KeyRing(bytes(32), {"k1": bytes([1] * 32)}, "k1")
BOTH = K1.add("k2", bytes([2] * 32)).use("k2")
K2 = BOTH.remove("k1")


def use_keys(shop, ring):
    change_ring(shop.folder / "keys.json", lambda _: ring)


def node_of(shop, name, *workflows, ring=K1, **options):
    """Its keys are ``ring``. With None, it has no key file."""
    if ring is not None:
        use_keys(shop, ring)
    config = fa.NodeConfig(
        data=shop.folder / name,
        listen="127.0.0.1:0",
        bootstrap=not (shop.folder / name).exists(),
        keys=ring and shop.folder / "keys.json",
    )
    return fa.sync.Node(fa.App([*workflows, shop.db.relay], loop="asyncio", **options), config)


def issue(session, secret: str) -> str:
    session.add(Entry(text="issued"))
    return f"token for {secret}"


def lose_answer(token):
    """Fail after the commit in the first attempt of a run that is not a fork."""
    info = fa.step_info()
    if info.attempt == 1 and not info.original_run_id:
        raise ConnectionError("lost after the commit")
    return token


@fa.workflow
class Inbox:
    text = ""

    async def run(self, secret: str) -> str:
        await fa.wait_condition(lambda: bool(self.text))
        return secret + self.text

    @fa.signal
    def tell(self, text: str) -> None:
        self.text = text


def write_rows(shop, name):
    with Session(shop.engine) as session, session.begin():
        writer(shop).start(session, fa.call(Inbox.run, SECRET), id=name, if_closed="replace")
        writer(shop).send(session, fa.Message.signal(name, Inbox.tell, SECRET))


def writer(shop):
    """The ``Database`` of a web server. Its engine is always a sync one."""
    return Database(shop.engine, Base.metadata)


def places_of_secret(shop, ring):
    """Send the secret through every table, and return the tables and the files that show it."""
    here = fa.step(name="here", retry=SOON)(shop.then(lose_answer, shop.once(issue)))
    far = fa.step(name="far", on="db", retry=SOON)(shop.then(lose_answer, shop.once(issue)))
    schedules = [fa.Schedule("yearly", fa.call(Inbox.run, SECRET), every=365 * 86_400)]
    with node_of(shop, "node", Inbox, here, far, ring=ring, schedules=schedules) as node:
        client = node.client
        with fa.sync.Worker(fa.App([far], loop="asyncio"), node.address):
            tokens = [client.execute(each.run, SECRET) for each in (here, far)]
        assert tokens == [f"token for {SECRET}"] * 2
        write_rows(shop, "inbox")
        client.execute(shop.db.relay.run)
        assert client.get_handle("inbox").result(60) == 2 * SECRET
        with Session(shop.engine) as session, session.begin():  # these are refused
            writer(shop).send(session, fa.Message.signal("inbox", Inbox.tell, SECRET))
            writer(shop).start(session, fa.call("not deployed", SECRET), id="unknown")
            writer(shop).start(session, fa.call("Inbox", [SECRET]), id="invalid")
        client.execute(shop.db.relay.run)
        assert len(shop.column(shop.db.starts.c.key)) == 2
        client.backup(str(shop.folder / "backups"))
    assert shop.entries() == ["issued"] * 2
    with shop.engine.connect() as connection:
        names = sql.inspect(connection).get_table_names()
        tables = tables_with_secret(names, lambda x: connection.exec_driver_sql(x).all())
    folders = [name for name in ("node", "backups") if files_with_secret(shop.folder / name)]
    return [*tables, *folders]


def test_no_file_and_no_table_has_the_secret(shop):
    """It passes through the outbox, a schedule, and ``once`` on a node and on a worker."""
    assert places_of_secret(shop, K1) == []


def test_without_keys_the_search_finds_the_secret_everywhere(small_shop):
    """So the search with keys proves something."""
    tables = ["flowactor_journal", "flowactor_messages", "flowactor_starts", "flowactor_steps"]
    assert places_of_secret(small_shop, None) == [*tables, "node", "backups"]


def test_a_restored_cluster_delivers_encrypted_rows_once_it_has_their_key(small_shop):
    """They return to the outbox encrypted, and wait there while the key is missing."""
    shop = small_shop
    with node_of(shop, "old", Inbox) as old:
        old.client.execute(shop.db.relay.run)
        old.client.backup(str(shop.folder / "backups"))
        use_keys(shop, BOTH)
        until(lambda: old.client.execute(shop.db.relay.run) or "k2" in listed_keys(shop, old))
        write_rows(shop, "inbox")
        old.client.execute(shop.db.relay.run)
    restore(shop, "new")
    (shop.folder / "keys.json").unlink()
    with node_of(shop, "new", Inbox) as new:
        new.client.execute(shop.db.relay.run)
        [error] = shop.column(shop.db.starts.c.error)
        assert error.startswith("KeyMissing: a value is encrypted with the key k2")
        assert SECRET not in repr(shop.column(shop.db.starts.c.call))
        use_keys(shop, BOTH)
        until(lambda: new.client.execute(shop.db.relay.run) or is_delivered(shop))
        assert new.client.get_handle("inbox").result(60) == 2 * SECRET


def is_delivered(shop):
    return not (shop.column(shop.db.starts.c.key) or shop.column(shop.db.messages.c.key))


def listed_keys(shop, node):
    """The keys that a new backup lists. It is stored apart from the backups for ``restore``."""
    folder = shop.folder / "listed"
    node.client.backup(str(folder))
    command = [sys.executable, "-m", "flowactor", "backup", "list", folder, "--json"]
    listed = json.loads(subprocess.check_output(command))["backups"]
    return max(listed, key=lambda each: each["name"])["keys"]


def test_a_backup_lists_a_key_for_as_long_as_a_row_needs_it(small_shop, monkeypatch):
    """Here, only the database has values with the first key. It needs several pages and rounds."""
    monkeypatch.setattr(needed_keys, "PAGE_ROWS", 1)
    shop = small_shop
    step = fa.step(name="issue")(shop.once(issue))
    with node_of(shop, "old", Inbox, step) as old:
        old.client.execute(step.run, SECRET)
        write_rows(shop, "inbox")
        old.client.execute(shop.db.relay.run)
    with node_of(shop, "new", Inbox, step, ring=BOTH) as new:
        for _ in range(12):
            new.client.execute(step.run, SECRET)
        for name in ("flowactor_journal", "flowactor_steps"):
            new.client.execute(shop.db.relay.run)
            assert listed_keys(shop, new) == ["k1", "k2"]
            table = Base.metadata.tables[name]
            column = table.c["data" if "data" in table.c else "result"]
            with shop.engine.begin() as connection:
                rows = connection.execute(sql.select(table.c.key, column)).all()
                old_keys = [key for key, data in rows if b"k1" in data[:24]]
                connection.execute(table.delete().where(table.c.key.in_(old_keys)))
            if name == "flowactor_journal":
                command = ["backup", "verify", shop.folder / "listed", "--keys", shop.folder / "k2"]
                change_ring(shop.folder / "k2", lambda _: K2)
                done = subprocess.run(
                    [sys.executable, "-m", "flowactor", *command], capture_output=True, check=False
                )
                assert b"needs the key k1 for rows" in done.stdout + done.stderr
        for _ in range(3):
            new.client.execute(shop.db.relay.run)
        assert listed_keys(shop, new) == ["k2"]


def failed_after_commit(shop, client, step):
    run = client.start(step.run, SECRET)
    assert run.wait().status is fa.RunStatus.FAILED
    return run, shop.column(shop.db.steps.c.result)[0]


def replace_result(shop, data):
    with shop.engine.begin() as connection:
        connection.execute(shop.db.steps.update().values(result=data))


def test_a_step_waits_for_the_key_of_its_row_and_does_not_run_again(small_shop, monkeypatch):
    """Waiting uses none of its attempts."""
    monkeypatch.setattr("flowactor.ext.once._KEY_WAIT_SECONDS", 0.01)
    shop = small_shop
    step = fa.step(name="issue", retry=ONE_ATTEMPT)(shop.then(lose_answer, shop.once(issue)))
    with node_of(shop, "node", step) as node:
        run, stored = failed_after_commit(shop, node.client, step)
        replace_result(shop, stored.replace(b"k1", b"k9", 1))
        fork = run.fork()
        until(lambda: any(each.attempt > 2 for each in fork.describe().steps))
        assert "encrypted with the key k9" in repr(fork.describe().steps)
        replace_result(shop, stored)
        assert fork.result(60) == f"token for {SECRET}"
    assert shop.entries() == ["issued"]


@pytest.mark.parametrize("end", [20, -1], ids=["header", "ciphertext"])
def test_a_damaged_row_fails_its_step_and_does_not_run_it_again(small_shop, end):
    """The error says that the step has committed."""
    shop = small_shop
    step = fa.step(name="issue", retry=ONE_ATTEMPT)(shop.then(lose_answer, shop.once(issue)))
    with node_of(shop, "node", step) as node:
        run, stored = failed_after_commit(shop, node.client, step)
        replace_result(shop, stored[:end])
        with pytest.raises(fa.WorkflowFailed, match=r"has already committed.*is damaged"):
            run.fork().result(60)
    assert shop.entries() == ["issued"]


def test_a_refused_start_is_delivered_after_the_deploy(small_shop):
    """It is encrypted while it waits, and the key that is in use changes meanwhile."""
    shop = small_shop
    write_rows(shop, "inbox")
    with node_of(shop, "node") as node:
        node.client.execute(shop.db.relay.run)
    assert SECRET not in repr(shop.column(shop.db.starts.c.call))
    with node_of(shop, "node", Inbox, ring=BOTH) as node:
        until(lambda: node.client.execute(shop.db.relay.run) or is_delivered(shop))
        assert node.client.get_handle("inbox").result(60) == 2 * SECRET


def test_rows_stay_plain_until_all_nodes_can_read_encrypted_ones(small_shop, monkeypatch):
    """Here, the level of the feature is above the cluster's."""
    for module in ("flowactor.extending", "flowactor.cluster.attempts.steps"):
        monkeypatch.setattr(f"{module}.SEALED_ROWS", LEVEL + 1)
    tables = ["flowactor_journal", "flowactor_messages", "flowactor_starts", "flowactor_steps"]
    assert places_of_secret(small_shop, K1) == tables
