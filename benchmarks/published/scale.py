"""The tables about many runs and about failures. Each function returns their Markdown."""

import re

from support.tables import Table, format_table

from published.measurement import Measurement
from published.speed import FIGURE_HEADINGS, span

SLOWEST_JOB = "slowest job, s"


def dashboard(measure: Measurement) -> str:
    kinds = {
        "none": ("none",),
        "Overview": ("`/overview",),
        "lists and searches": ("`/`", "`/?"),
        "a run": ("`/run",),
        "Queues": ("`/queues",),
        "Versions": ("`/versions",),
    }
    sizes = measure.size("", " --finished 200 --waiting 200")
    table = measure.table("bench_pages.py {}" + sizes, measure.folder / "node")

    def figures(heading: str, pages: tuple[str, ...]) -> list[float]:
        return [float(x) for page in pages for x in table.column(heading, page) if x]

    rows = []
    for kind, pages in kinds.items():
        medians, longest = figures("median, ms", pages), figures("longest, ms", pages)
        loading = [span(medians), f"{max(longest):.0f}"] if medians else ["", ""]
        rows.append([kind, *loading, span(figures("run: median, ms", pages))])
    return format_table(["page", "median, ms", "longest, ms", "median run meanwhile, ms"], rows)


def memory(measure: Measurement) -> str:
    loaded = measure.table(f"bench_memory.py --runs {measure.size(1000, 50)}")
    garbage = measure.table("bench_garbage.py" + measure.size("", " --waiting 50 --jobs 2"))
    peak = max(map(int, garbage.column("value", "peak")))
    rows = {
        "a waiting run, while it is loaded": f"{loaded.number('KiB/run'):.0f} KiB",
        "the longest pause for garbage collection": f"{garbage.cell('value', 'longest pause')} s",
        "the peak memory of a node meanwhile": f"{peak} MiB",
    }
    return format_table(FIGURE_HEADINGS, rows.items())


def failures(measure: Measurement) -> str:
    quick = measure.size("", " --quick")
    handover = measure.table("bench_handover.py" + quick)
    recovery = measure.table("bench_recovery.py" + quick)
    backup = measure.table("bench_backup.py --quick")
    failover = span((float(x.replace(",", "")) / 1000 for x in handover.column("p50 ms")), 1)
    runs = measure.size("10,000", "1,000")
    idle = max(recovery.column("serves s", "", "0"), key=float)
    rows = {
        "failover: from `kill -9` of a run's owner to the run's next step": f"{failover} s",
        "a restart without open runs, however long the log is": f"{idle} s",
        f"a restart with {runs} open runs that are not dormant": (
            f"{recovery.cell('serves s', '', runs)} s"
        ),
        f"a new node copies {runs} open runs": f"{recovery.cell('catch-up s', '', runs)} s",
        "a new node copies 100 MB of large values": f"{recovery.column('catch-up s')[-1]} s",
        "a backup of 100 MB from three nodes to a directory": f"{backup.column('backup s')[-1]} s",
        "the slowest write during that backup": f"{backup.column('slowest write ms')[-1]} ms",
        "restoring that backup": f"{backup.column('restore s')[-1]} s",
    }
    return format_table(["event", "time"], rows.items())


def sleeping(measure: Measurement, nodes: int, runs: int, events: str, copy: str = "") -> Table:
    """Fill a new cluster with sleeping runs, and measure these events on it."""
    folder = measure.folder / f"{nodes} {runs} {events}"
    command = f"bench_waiting.py --nodes {nodes} --data {{}} --runs"
    if runs > (started := 3200):  # enough for some of them to become dormant
        measure.output(f"{command} {started} --events", folder)
        measure.output(f"copy_waiting.py {{}} {runs} {copy}", folder)
    return measure.table(f"{command} {runs} --events {events}", folder)


def waiting(measure: Measurement) -> str:
    sizes = measure.size((100, 100_000), (100,))
    three = [sleeping(measure, 3, runs, "kill deploy signal") for runs in sizes]
    rows = [
        [
            f"{runs:,} sleeping",
            f"{table.cell(SLOWEST_JOB, 'a rolling deploy')} s",
            f"{table.cell(SLOWEST_JOB, 'kill')} s",
            f"{table.number('seconds', 'a signal') * 1000:.0f} ms",
            f"{table.cell('largest node, MiB', 'at rest')} MiB",
        ]
        for runs, table in zip(sizes, three, strict=True)
    ]
    if not measure.is_trial:
        queued = measure.table("bench_waiting.py --kind queued --runs 100000 --events kill deploy")
        slowest = [f"{queued.cell(SLOWEST_JOB, x)} s" for x in ("a rolling deploy", "kill")]
        rows.append(["100,000 in a queue", *slowest, "", ""])
    headings = ["runs on three nodes", "slowest job in a rolling deploy"]
    headings += ["slowest job after `kill -9`", "from a signal to the run's result", "memory"]
    return format_table(headings, rows)


def restart(measure: Measurement) -> str:
    rows = []
    for runs in measure.size((100, 1_000_000), (100,)):
        table = sleeping(measure, 1, runs, "deploy")
        seconds = table.cell("seconds", "the slowest start")
        rows.append(
            [f"{runs:,}", f"{seconds} s", f"{table.cell('largest node, MiB', 'at rest')} MiB"]
        )
    headings = ["sleeping runs on one node", "from the start of its process until it serves"]
    return format_table([*headings, "memory"], rows)


def waking(measure: Measurement) -> str:
    nodes, runs = measure.size((3, 30_000), (1, 3300))
    check = sleeping(measure, nodes, runs, "deploy check")
    timers = sleeping(measure, nodes, runs, "timers", copy="--due 20")
    checked = int(re.sub(r"\D", "", check.cell("event", "the background check")))
    seconds = max(1, check.number("seconds", "the background check"))
    storm = dict(zip(timers.headings, timers.rows[-1], strict=True))
    rows = {
        "the check after a deploy": f"{checked / seconds:,.0f} runs per second",
        "all timers fire, and each run executes a step": f"{storm['seconds']} s",
        "the slowest job meanwhile": f"{storm[SLOWEST_JOB]} s",
        "the peak memory of a node meanwhile": f"{storm['largest node, MiB']} MiB",
    }
    return format_table([f"{runs:,} sleeping runs on three nodes", "result"], rows.items())


def many_runs(measure: Measurement) -> str:
    columns = []
    for jobs in measure.size((100_000, 1_000_000), (1000,)):
        folder = measure.folder / str(jobs)
        measure.output(f"bench_large.py fill {{}} --jobs {jobs}", folder)
        table = measure.table("bench_large.py measure {}", folder)
        lists = [float(seconds) * 1000 for seconds in table.column("s", "list")]
        columns.append(
            {
                "finished jobs, sleeping runs": f"{jobs:,}, {jobs // 5:,}",
                "disk": table.cell("notes", "start of the node").rpartition("disk ")[2],
                "starting a run": f"{table.number('s', 'start of a run') * 1000:.0f} ms",
                "a list or search": f"{span(lists)} ms",
                "a backup": f"{table.number('s', 'backup'):.1f} s",
                "a new node's copy": f"{table.number('s', 'copy'):.1f} s",
                "deleting one day's expired jobs": f"{table.number('s', 'retention'):.0f} s",
            }
        )
    headings, *rows = ([name, *(column[name] for column in columns)] for name in columns[0])
    return format_table(headings, rows)


def moves(measure: Measurement) -> str:
    measure.uses("Django")
    table = measure.table("bench_split.py" + measure.size("", " --runs 10000 --slots 2"))
    columns = ("duration, s", "median task, s", "slowest task, s", "failed starts")
    directions = {"2": "to `--cores 2`", "1": "back to one core"}
    rows = [[title, *(table.cell(x, to) for x in columns)] for to, title in directions.items()]
    return format_table(["direction", *columns], rows)
