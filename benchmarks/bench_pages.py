"""Every page of the dashboard, and searches of all kinds, on a node with 100,000 runs.

A page should take at most 100 ms. The CPU time includes the node and the HTTP client, and says more
than the latency if the machine is busy. ``busy_shop`` describes the runs. The dashboard remembers
long histories, so the first visit to a run is listed separately.
"""

import argparse
import logging
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import quote

import attrs
import httpx
from busy_shop import LARGE_IMPORT, app, config_of, fill
from common import Options, Row, progress, report, row

import flowactor as fa
from flowactor.web.routes import PAGES

LIMIT_MS = 100
SEARCHES = (
    "order-00",
    "no-such-id",
    "tenant=acme",
    "customer=c-00042",
    "tenant=nobody",
    "tenant=acme region=us",
    "tenant=acme id_prefix=order- closed_since=20d",
    "id_prefix=order-000 since=20d",
    "since=10d closed_before=11d",
    "version=7",
    "paused=true",
    "queue=mails",
    "amount>=100 amount<500",
    "amount>1000000",
    "customer>=c-19990",
    "due>now",
    "due<now-25d",
    "due<2000-01-01",
    "tenant=acme amount>2000",
    "amount>1 due>now+13d",
    "due>now+5d before=10d",
    "id_prefix=order- due>now",
    f"@parent={LARGE_IMPORT}",
    f"@parent={LARGE_IMPORT} closed_since=1d",
    "@parent=import-7",
    "@parent=nobody",
    "@error_type=CardDeclined closed_since=7d",
    "@error_type=NoSuchError",
)


def paths() -> Iterator[str]:
    yield from (page.path for page in PAGES if page.title)
    for workflow_id in ("20-steps", "2000-steps", "200-children", "open-0", "Cart/c-00000"):
        yield f"/run?id={workflow_id}"
    yield from ("/history?id=2000-steps", "/history?id=2000-steps&skip=3800")
    yield "/overview?period=30d"  # all runs are in this period
    yield from ("/?status=failed", "/?status=failing", "/?type=refund&since=7d")
    for search in SEARCHES:
        yield f"/?q={search}"
    yield from ("/?columns=tenant,amount,due", "/actors?type=Account&key=c-07")
    yield from ("/actors?key=nobody", "/actors?status=failing")
    yield "/?status=completed&q=tenant=acme region=us"
    yield from ("/apply?action=cancel", "/apply?action=delete", "/apply?action=delete&q=region=eu")


def measure(http: httpx.Client, path: str, runs: int, repeats: int) -> Row:
    address = quote(path, safe="/?&=")
    seconds, cpu = [], time.process_time()
    for _ in range(repeats):
        began = time.perf_counter()
        http.get(address).raise_for_status()
        seconds.append(time.perf_counter() - began)
    cpu = time.process_time() - cpu
    line = row(path, runs, seconds, sum(seconds), cpu)
    return attrs.evolve(line, ratio=cpu / repeats * 1000 / LIMIT_MS)


def visits(http: httpx.Client, path: str, runs: int, repeats: int) -> Iterator[Row]:
    first = measure(http, path, runs, 1)
    if path.startswith("/run?"):
        yield attrs.evolve(first, name=f"{path}, first visit")
    yield measure(http, path, runs, repeats)


def main(given: argparse.Namespace, data: Path) -> None:
    if not (data.exists() and any(data.iterdir())):
        progress(f"filling {data} with {given.runs:,} runs ...")
        fill(data, given.runs)
    with (
        fa.sync.Node(app, config_of(data)) as node,
        httpx.Client(
            base_url=f"http://{node.web_address}",
            timeout=60,
            trust_env=False,
            follow_redirects=True,
        ) as http,
    ):
        runs, repeats = node.client.select().count(), 3 if given.quick else 20
        chosen = given.paths or paths()
        rows = [line for path in chosen for line in visits(http, path, runs, repeats)]
    report("Pages", "runs", rows, Options(given.json, given.quick), f"CPU / {LIMIT_MS} ms")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("paths", nargs="*", help="measure only these pages, such as '/?q=a=1'")
    parser.add_argument("--data", type=Path, help="keep the data here, and reuse it if it exists")
    parser.add_argument("--runs", type=int, default=100_000, help="how many closed runs to create")
    parser.add_argument("--json", action="store_true", help="one JSON object instead of a table")
    parser.add_argument("--quick", action="store_true", help="3 requests for each page, not 20")
    arguments = parser.parse_args()
    logging.disable()  # some runs fail on purpose
    with tempfile.TemporaryDirectory() as folder:
        main(arguments, arguments.data or Path(folder))
