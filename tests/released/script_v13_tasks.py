"""Tasks in a SQLAlchemy outbox, on a node with keys, for the fixtures of data format 13. Frozen.

With WHEN set to "then", the script ends while one task waits for its retry after a transactional
call, and another is still in the outbox. Otherwise it prints the results of both.
"""

import json
import os
import subprocess
import sys
import time
from pathlib import Path

import sqlalchemy as sa
from sqlalchemy.orm import Session

import flowactor as fa
from flowactor.ext.sqlalchemy import Database

WHEN = os.environ["WHEN"]
METADATA = sa.MetaData()
ENGINE = sa.create_engine("sqlite:///shop.db")
DB = Database(ENGINE, METADATA)
KEYS, TASK_IDS = Path("keys.json"), Path("task_ids.txt")
app = fa.App(databases=[DB])


@DB.once
def insert(_: Session, name: str) -> str:
    return f"{name} registered {WHEN}"


@app.task(retry=fa.RetryPolicy(initial_interval=600))
def register(name: str) -> str:
    inserted = insert(name)
    if WHEN == "then":
        raise ConnectionError("the mail server is busy")
    return inserted


def enqueue(name: str) -> str:
    with Session(ENGINE) as session, session.begin(), TASK_IDS.open("a") as file:
        task_id = register.using(session=session).enqueue(name).id
        file.write(f"{task_id}\n")
    return task_id


def has_failed_once(run: fa.sync.WorkflowHandle[str]) -> bool:
    try:
        return any(step.last_failure for step in run.describe().steps)
    except fa.NotFound:  # it is still in the outbox
        return False


def result_of(run: fa.sync.WorkflowHandle[str]) -> str:
    while True:
        try:
            return run.result(timeout=90)
        except fa.NotFound:
            time.sleep(0.1)


METADATA.create_all(ENGINE)
for action in ("add", "use") if WHEN == "then" else ():
    subprocess.check_call([sys.executable, "-m", "flowactor", "keys", action, KEYS, "k1"])
KEYS.chmod(0o600)
config = fa.NodeConfig(data="data", listen="127.0.0.1:0", bootstrap=True, keys=KEYS)
with fa.sync.Node(app, config) as node:
    if WHEN == "then":
        first = node.client.get_handle(enqueue("ann"))
        while not has_failed_once(first):
            time.sleep(0.1)
    else:
        runs = map(node.client.get_handle, TASK_IDS.read_text().split())
        sys.stdout.write(json.dumps([result_of(run) for run in runs]))
if WHEN == "then":
    enqueue("bob")
