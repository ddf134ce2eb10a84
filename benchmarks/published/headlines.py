"""The table in the README. It is computed from the published tables, and measures nothing."""

from support.tables import Table, format_table, number_in, tables_in

from published import pages
from published.other_tools import DELAY, RATE
from published.speed import span


def published(name: str) -> Table:
    return tables_in(pages.read(name))[0]


def headlines() -> str:
    peers, large, tasks = map(published, ("peers", "large-values", "tasks"))
    many, one = (peers.column(f"1 KB model, {n} at once", "**ratio") for n in (32, 1))
    pairs = (("embedded", "DBOS"), ("one node", "Restate"), ("three nodes", "Restate"))
    rows = [
        [f"steps with 1 KB models, {setup}", tool, *(f"{number_in(x):.1f}" for x in ratios)]
        for (setup, tool), *ratios in zip(pairs, many, one, strict=True)
    ]
    spans = (span(map(float, large.column(x)), 1) for x in reversed(large.headings[1:]))
    rows.append(["steps with 50 to 100 KB values, embedded", "DBOS", *spans])
    ours = "flowactor, a Django task"
    for tool in ("Procrastinate", "Celery with Redis"):
        rate = tasks.number(RATE, ours) / tasks.number(RATE, tool)
        speed = tasks.number(DELAY, tool) / tasks.number(DELAY, ours)
        rows.append(["Django tasks", tool, f"{rate:.2f}", f"{speed:.2f}"])
    times = {
        "failover after `kill -9` of a run's owner": published("failures").cell("time", "failover"),
        "restart of a node with a million waiting runs": published("restart").rows[-1][1],
    }
    headings = ["speed, as a ratio", "compared with", "many at once", "one at a time"]
    return f"{format_table(headings, rows)}\n\n{format_table(['event', 'time'], times.items())}"
