"""An app without tests, for ``stand_ins`` and ``tasks``. Its services are always replaced."""

import asyncio
import importlib
import sqlite3
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import boto3
import httpx
import requests
import urllib3

import flowactor as fa

URL = "http://127.0.0.1:9"
LOCK = threading.Lock()
JOURNAL = []
CHANNELS = {}
gateway = mailer = send_sms = frobnicate = None


def sql(statement, *values):
    with closing(sqlite3.connect("shop.db")) as db, db:
        return db.execute(statement, values).fetchall()


def key(bug):
    return uuid.uuid4().hex if bug else "order-1"


@fa.step
def pay(bug: bool) -> None:
    if not sql("select * from paid"):
        cents = gateway.get_price("lamp")
        sql("insert into paid values (?)", gateway.charge(cents, None if bug else "order-1"))


@fa.step
async def pay_all(bug: bool) -> None:
    async def pay_one(cents):
        await gateway.charge(cents, idempotency_key=None if bug else f"order-{cents}")

    async with asyncio.TaskGroup() as tasks:
        for cents in (1, 2):
            tasks.create_task(pay_one(cents))


@fa.step
def pay_unless_found(bug: bool) -> None:
    if not gateway.find_charges() or bug:
        gateway.refund(5)


@fa.step
def text(bug: bool) -> None:
    send_sms({"to": "ann", "idempotency_key": key(bug)})


@fa.step
def text_through(deps, bug):
    deps.notify("ann", idempotency_key=key(bug))


@fa.step
def use_channel(bug: bool) -> None:
    CHANNELS["send_sms"](idempotency_key=key(bug))


@fa.step
def use_backend(module: str, bug: bool) -> None:
    importlib.import_module(module).Backend().send(idempotency_key=key(bug))


@fa.step
def first_time() -> bool:
    found = sql("select * from paid")
    sql("replace into paid (rowid, id) values (1, 1)")
    return not found


@fa.step
def mark_and_mail(bug: bool) -> None:
    if sql("select * from paid"):
        return
    if bug:
        sql("insert into paid values (1)")
    mailer.upload("receipt")
    sql("insert into paid select 1 where not exists (select * from paid)")


@fa.step
def use_helper() -> None:
    sql("replace into paid (rowid, id) values (1, ?)", frobnicate("lamp"))


@fa.step
def post(library: str, bug: bool) -> None:
    headers = {"Idempotency-Key": key(bug)}
    request = {"requests": requests, "httpx": httpx, "urllib3": urllib3}[library].request
    price = request("GET", f"{URL}/price").json()
    charge = request("POST", f"{URL}/charges", headers=headers, json=price).json()
    sql("replace into paid (rowid, id) values (1, ?)", charge["id"])


def aws(service):
    secrets = {"aws_access_key_id": "test", "aws_secret_access_key": "test"}
    return boto3.client(service, region_name="us-east-1", endpoint_url=URL, **secrets)


@fa.step
def archive(bug: bool) -> None:
    gateway.put_object(Bucket="files", Key=key(bug), Body=b"lamp")


@fa.step
def count(bug: bool) -> None:
    change = {"$inc" if bug else "$set": {"visits": 1}}
    gateway.pages.update_one({"_id": "home"}, change, upsert=True)


def note(text):
    """``list.append`` stands for any library that no observer knows."""
    JOURNAL.append((text, fa.step_info().attempt))


@fa.step
def carry_on(in_thread: bool) -> None:
    LOCK.acquire()
    try:
        if in_thread:
            with ThreadPoolExecutor() as pool:
                pool.submit(sql, "delete from paid").result()
        else:
            sql("delete from paid")
        try:
            note("after the commit")
        except BaseException:  # noqa: BLE001
            note("in except")
    finally:
        try:
            note("in finally")
        finally:
            LOCK.release()


@fa.step
async def carry_on_async() -> None:
    done = asyncio.Event()

    async def commit():
        sql("delete from paid")
        done.set()

    async def linger():
        for _ in range(20):
            await asyncio.sleep(0)
        note("in another task")

    tasks = [asyncio.create_task(each()) for each in (linger, commit)]
    await done.wait()
    await asyncio.gather(*tasks)
    note("after the commit")


@fa.step
def file_away(bug: bool) -> None:
    if (scan := Path("scan.pdf")).exists():
        if bug:
            scan.unlink()
        sql("replace into paid (rowid, id) values (1, 1)")
        scan.unlink(missing_ok=True)


@fa.step
def resume(numbers: list[int], bug: bool) -> None:
    del numbers[: fa.last_heartbeat(int) or 0]
    while numbers:
        sql(
            f"{'insert' if bug else 'replace'} into paid (rowid, id) values (?, 1)",
            None if bug else numbers[0],
        )
        fa.heartbeat(numbers.pop(0))


@fa.step
async def think(bug: bool) -> None:
    await (gateway.frobnicate() if bug else fa.compute("plan", gateway.get_plan))
    await gateway.send(idempotency_key=key(bug))


@fa.step
def book(session, model, bug):
    """A crash at the charge must undo one row that is flushed, and one that is not."""
    if bug or not session.query(model).filter_by(name="flushed").count():
        session.add(model(name="flushed"))
        session.flush()
        session.add(model(name="pending"))
        gateway.charge(idempotency_key="order-1")
        session.commit()


@fa.step
async def book_async(session, model, bug):
    row = await session.get(model, 1)
    if bug or row.name == "open":
        row.name = "paid"
        session.add(model(name="payment"))
        await session.flush()
        await gateway.charge(idempotency_key="order-1")
        await session.commit()


def bill(bug):
    """A job of some other queue."""
    gateway.charge(5, idempotency_key=key(bug))
