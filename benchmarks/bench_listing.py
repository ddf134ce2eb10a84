"""Lists of runs and pages of the dashboard, with 1,000 to 1,000,000 closed runs.

The runs are copies of one row, written straight into the state file of a stopped node: 5 types,
3 statuses, all slots. The node then answers as always, with 100 open runs beside them.
"""

import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path

import apsw
import attrs
import httpx
from common import Row, options, progress, report, row

import flowactor as fa
from flowactor.machine.rows.tables import RUN_COLUMNS
from flowactor.protocol.selection import ListPlace
from flowactor.storage.file_names import state_file

REPEATS = 30
SECOND = 10**9
DIFFERENT = {
    "workflow_id": "printf('order-%07d', n)",
    "type": "'Type' || (n % 5)",
    "status": "CASE n % 13 WHEN 0 THEN 'failed' WHEN 1 THEN 'cancelled' ELSE 'completed' END",
    "started_ns": f"started_ns - n * {SECOND}",
    "slot": "n % 1024",
}


@fa.step
async def work(number: int) -> int:
    return number


@fa.workflow
class Order:
    async def run(self, steps: int) -> None:
        for number in range(steps):
            await work(number)
        await fa.wait_condition(lambda: steps)


def add_runs(data: Path, model: str, first: int, last: int) -> None:
    columns = ", ".join(DIFFERENT.get(name, name) for name, _ in RUN_COLUMNS)
    with closing(apsw.Connection(str(data / state_file(1, 0)))) as state:
        state.execute(
            f"""PRAGMA cache_size = -400000;
            WITH RECURSIVE numbers(n) AS (SELECT ? UNION ALL SELECT n + 1 FROM numbers WHERE n < ?)
            INSERT INTO runs SELECT lower(hex(randomblob(16))), {columns}
            FROM runs CROSS JOIN numbers WHERE run_id = ?""",  # noqa: S608
            (first, last, model),
        )


def questions(client: fa.sync.Client, http: httpx.Client, runs: int) -> dict[str, Callable]:
    def page(path: str) -> None:
        http.get(path).raise_for_status()

    middle = ListPlace(time.time_ns() - runs // 2 * SECOND, "", "")
    week = datetime.now(UTC) - timedelta(days=7)
    return {
        "list, with its total": partial(client.list, limit=50),
        "list of a type": partial(client.list, type="Type3", limit=50),
        "list of a status": partial(client.list, status=fa.RunStatus.FAILED, limit=50),
        "list from the middle": partial(client.select().page, 50, after=middle),
        "list of a week": partial(client.select(started_since=week).page, 50),
        "search by id": partial(client.select(id_prefix="order-0").page, 50),
        "count": client.select(status="completed").count,
        "page: runs": partial(page, "/"),
        "page: search of failed runs": partial(page, "/?status=failed&q=order-0"),
        "page: run of 20 steps": partial(page, "/run?id=model"),
        "page: confirmation": partial(page, "/apply?action=cancel"),
        "page: cluster": partial(page, "/cluster"),
    }


def measure(node: fa.sync.Node, runs: int) -> Iterator[Row]:
    assert node.client.select().count() == runs + 101
    with httpx.Client(base_url=f"http://{node.web_address}", timeout=60, trust_env=False) as http:
        for name, ask in questions(node.client, http, runs).items():
            ask()
            seconds, cpu = [], time.process_time()
            for _ in range(REPEATS):
                began = time.perf_counter()
                ask()
                seconds.append(time.perf_counter() - began)
            yield row(name, runs, seconds, sum(seconds), time.process_time() - cpu)


def main(data: Path) -> None:
    chosen, app = options(__doc__), fa.App([Order])
    config = fa.NodeConfig(data=data, listen="127.0.0.1:0", bootstrap=True, web="127.0.0.1:0")
    with fa.sync.Node(app, config) as node:
        model = node.client.start(Order.run, 20, id="model")
        model.result()
        for _ in range(100):
            node.client.start(Order.run, 0)
    found: dict[str, list[Row]] = {}
    before = 0
    for runs in (1000, 100_000) if chosen.quick else (1000, 100_000, 1_000_000):
        progress(f"{runs:,} runs")
        add_runs(data, model.run_id, before + 1, runs)
        before = runs
        with fa.sync.Node(app, config) as node:
            for line in measure(node, runs):
                found.setdefault(line.name, []).append(line)
    rows = [
        attrs.evolve(line, ratio=line.cpu_us_per_op / same[0].cpu_us_per_op)
        for same in found.values()
        for line in same
    ]
    report("Lists and pages", "closed runs", rows, chosen, "x CPU at 1,000")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        main(Path(folder))
