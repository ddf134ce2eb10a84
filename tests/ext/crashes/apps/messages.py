"""Each HTTP client sends a key that is random or stable, and each mail client may repeat."""

import asyncio
import secrets
import smtplib
import time
import urllib.request
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from threading import Thread

import aiohttp
import httpx
import pytest
import requests
import urllib3

import flowactor as fa


def headers(bug):
    return {"Idempotency-Key": uuid.uuid4().hex if bug else fa.step_info().idempotency_key}


def with_urllib(url, headers):
    urllib.request.urlopen(urllib.request.Request(url, b"{}", headers)).close()


def in_pool(url, headers):
    with ThreadPoolExecutor() as pool:
        pool.submit(with_urllib, url, headers).result()


def in_thread(url, headers):
    thread = Thread(target=with_urllib, args=(url, headers))
    thread.start()
    thread.join()


PLAIN = {
    "requests": lambda url, headers: requests.post(url, headers=headers, timeout=30),
    "httpx": lambda url, headers: httpx.post(url, headers=headers, verify=False),
    "urllib3": lambda url, headers: urllib3.request("POST", url, headers=headers),
    "urllib": with_urllib,
    "pool": in_pool,
    "thread": in_thread,
}


@fa.step
def charge(library: str, url: str, bug: bool) -> None:
    urllib.request.urlopen(url).close()
    PLAIN[library](f"{url}/orders/{uuid.uuid4()}/{library}", headers(bug))


@fa.step
async def charge_async(library: str, url: str, bug: bool) -> None:
    async with aiohttp.ClientSession() if library == "aiohttp" else httpx.AsyncClient() as http:
        await http.post(f"{url}/async/{library}", headers=headers(bug))


@fa.step
def charge_with_field(url: str, bug: bool) -> None:
    reference = uuid.uuid4().hex if bug else fa.step_info().idempotency_key
    requests.post(f"{url}/form", data={"reference": reference, "nonce": uuid.uuid4()}, timeout=30)


def mail(port: int, text: str = "Hello") -> None:
    with smtplib.SMTP("127.0.0.1", port, "localhost") as server:
        server.sendmail("shop@example.com", "ann@example.com", f"Subject: welcome\n\n{text}")


welcome = fa.step(name="welcome")(mail)
welcome_once = fa.step(name="welcome_once", at_most_once=True, start_to_close=30)(mail)


@fa.step
def clean_up_in_finally(url: str) -> None:
    try:
        with_urllib(f"{url}/hold", headers(bug=False))
        with_urllib(f"{url}/book", headers(bug=False))
    finally:
        if fa.step_info().attempt == 1:  # so only the dead attempt could send it
            with_urllib(f"{url}/release", {})


@fa.step
def take_orders(bug: bool) -> int:
    taken = Path("taken")
    count = 0 if bug and taken.exists() else 3
    taken.touch()
    return count


@fa.step
def announce(kind: str, url: str, port: int, count: int) -> None:
    fields = {"count": count, "nonce": secrets.token_urlsafe(), "at": time.time_ns()}
    if kind == "email":
        mail(port, f"{count} orders")
    else:
        requests.post(f"{url}/reports", headers=headers(bug=False), timeout=30, **{kind: fields})


@fa.workflow
async def daily_report(kind: str, url: str, port: int, bug: bool) -> None:
    await announce(kind, url, port, await take_orders(bug))


@fa.step
def look_up(url: str, bug: bool) -> None:
    query = "mutation { pay }" if bug else "query Orders { orders { id } }"
    requests.post(f"{url}/token", data={"grant_type": "client_credentials"}, timeout=30)
    requests.post(f"{url}/orders/_search", timeout=30)
    requests.post(f"{url}/graphql", json={"query": query}, timeout=30)


@fa.step
async def fan_out(url: str) -> None:
    is_first, crashed = fa.step_info().attempt == 1, asyncio.Event()

    async def early() -> None:
        try:
            with_urllib(f"{url}/hold", headers(bug=False))
            with_urllib(f"{url}/book", headers(bug=False))
        finally:
            asyncio.current_task().add_done_callback(lambda _: crashed.set())

    async def late() -> None:
        await crashed.wait()
        for _ in range(10):
            await asyncio.sleep(0)
        if is_first:
            with_urllib(f"{url}/late", {})

    await asyncio.gather(early(), late())


@fa.step
def upload(url: str, bug: bool) -> None:
    name = uuid.uuid4() if bug else fa.step_info().run_id
    if fa.step_info().attempt > 1:
        urllib3.request("DELETE", f"{url}/drafts/{name}")
    urllib3.request("PUT", f"{url}/files/{name}?signature={uuid.uuid4()}", body=b"lamp")


@fa.step
def withdraw(url: str, bug: bool) -> None:
    if take_orders.function(bug):
        urllib3.request("DELETE", f"{url}/offers/1")


WORKFLOWS = [
    *(charge, charge_async, charge_with_field, welcome, welcome_once, clean_up_in_finally),
    *(daily_report, look_up, fan_out, upload, withdraw),
]


def test_put(client, provider, bug):
    """The bug uploads under a new name in each attempt. An additional DELETE does no harm."""
    client.execute(upload.run, provider.url, bug)


def test_delete(client, provider, bug):
    """The bug never sends it after a crash."""
    client.execute(withdraw.run, provider.url, bug)


@pytest.mark.crash_test(may_repeat=["an email"])
@pytest.mark.parametrize("kind", ["json", "data", "email"])
def test_content(client, provider, smtp_port, bug, kind):
    """The bug returns another result in its second attempt, which a later step sends."""
    client.execute(daily_report, kind, provider.url, smtp_port, bug)


def test_posts_that_only_read(client, provider, bug):
    """The bug also writes."""
    client.execute(look_up.run, provider.url, bug)


@pytest.mark.parametrize("kind", ["bug"])
def test_gather(client, provider, kind):
    """The other tasks of a dead attempt die too."""
    client.execute(fan_out.run, provider.url)
    assert "/late" in provider.accepted.values()


@pytest.mark.parametrize("library", PLAIN)
def test_http(client, provider, bug, library):
    """The bug makes a new key in each attempt."""
    client.execute(charge.run, library, provider.url, bug)


@pytest.mark.parametrize("library", ["aiohttp", "httpx"])
def test_async_http(client, provider, bug, library):
    """The same in an async step."""
    client.execute(charge_async.run, library, provider.url, bug)


def test_key_in_a_field(client, provider, bug):
    """The key is in the body, beside a value that changes."""
    client.execute(charge_with_field.run, provider.url, bug)


def test_email(client, smtp_port, bug):
    """The twin is an at-most-once step."""
    client.execute((welcome if bug else welcome_once).run, smtp_port)


@pytest.mark.crash_test(may_repeat=["an email"])
def test_a_harmless_repetition(client, smtp_port):
    """The marker excuses it."""
    client.execute(welcome.run, smtp_port)


@pytest.mark.parametrize("kind", ["bug"])
def test_finally(client, provider, kind):
    """A dead attempt does not get to clean up."""
    client.execute(clean_up_in_finally.run, provider.url)
