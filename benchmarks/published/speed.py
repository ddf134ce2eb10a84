"""The tables about steps and features. Each function returns the Markdown of its tables."""

import json
import statistics
from collections.abc import Iterable

from support.tables import format_table, number_in

from published.measurement import Measurement

FIGURE_HEADINGS = ("measurement", "result")


def span(values: Iterable[float], digits: int = 0) -> str:
    """The lowest and the highest value, or one number if they look the same."""
    ordered = sorted(values)
    return " to ".join(dict.fromkeys(f"{x:,.{digits}f}" for x in (ordered[0], ordered[-1])))


def steps(measure: Measurement) -> str:
    command = "bench_steps.py --values integer model work bytes rows large-model --plain work"
    command += measure.size("", " --seconds 0.05 --setups embedded")
    rates, costs, *_ = measure.tables(measure.in_rounds(command))
    large = [row[:2] for row in rates.rows if "100 KB" in row[0]]
    heavy = [["1 KB model, real work", "32"], ["1 KB model, real work, plain steps", "32"], *large]
    cheap = [["integer", "32"], ["1 KB model", "1"], ["1 KB model", "32"], *large]
    return "\n\n".join(
        format_table([title, *table.headings[1:]], [row for row in table.rows if row[:2] in cases])
        for title, table, cases in (
            ("steps per second", rates, heavy),
            ("CPU ms per step, for the program and all nodes", costs, cheap),
        )
    )


def cores(measure: Measurement) -> str:
    titles = {
        "1x1": "one machine, one core",
        "1x2": "one machine, `--cores 2`",
        "3x1": "three machines",
        "3x2": "three machines, `--cores 2`",
    }
    setups = measure.size(list(titles), ["1x2"])
    command = f"bench_cores.py --setups {' '.join(setups)} --work 0 10"
    table = measure.table(measure.in_rounds(f"{command} --seconds {measure.size(4, 0.2)}"))

    def cell(setup: str, work: str) -> str:
        rate, estimate = (table.number(x, setup, work) for x in table.headings[2:])
        return f"{rate:,.0f}" + ("" if setup == "1x1" else f" ({float(f'{estimate:.2g}'):,.0f})")

    headings = ["steps per second", "steps that hardly compute", "steps that compute for 10 ms"]
    return format_table(headings, [[titles[x], cell(x, "0"), cell(x, "10")] for x in setups])


def bursts(measure: Measurement) -> str:
    titles = {
        "plain": "gathered `def` steps",
        "together": "`def` steps that wake up together, after up to 5 s",
        "asyncio": "gathered asyncio steps",
        "children": "gathered children",
        "timers": "runs whose timers fall due together",
        "failover": "`kill -9` of the owner of all runs",
        "web": "a node embedded beside 8 busy threads",
    }
    columns = {
        "steps": "steps",
        "seconds": "seconds",
        "pool": "seconds in a pool of 32 threads",
        "slowest status (s)": "slowest `status`, s",
        "CPU time of bodies": "CPU time of the steps",
        "longest wait for a lock (s)": "longest wait for a lock, s",
    }
    usual = " ".join(titles) + " --scales 1"
    rows = []
    for options in measure.size([usual, "timers --scales 10"], ["asyncio --scales 1 --nodes 1"]):
        table = measure.table(f"bench_load.py {options}")
        rows += [[titles[x], *(table.cell(c, x) for c in columns)] for x in table.column("load")]
    return format_table(["load", *columns.values()], rows)


def pacing(measure: Measurement) -> str:
    table = measure.table("bench_pacing.py" + measure.size("", " 0"))
    shares = sorted(map(float, table.column("share of the pool's throughput")))
    rows = [
        ["the median of all kinds", f"{statistics.median(shares):.2f}"],
        ["the worst kind", f"{shares[0]:.2f}"],
    ]
    return format_table(["steps", "share of the pool's throughput"], rows)


def workers(measure: Measurement) -> str:
    many, idle = measure.size((16, 200), (2, 3))
    command = f"bench_workers.py --values integer --loads 32 --workers 1 {many} --idle {idle}"
    resting, cpu, scaling = measure.tables(f"{command} --seconds {measure.size(2, 0.1)}")
    rows = [
        ["the node's CPU time for a step on a worker, in local empty steps", cpu.cell("ratio")],
        [
            f"steps per second on one worker, and on {many}",
            ", ".join(scaling.column("steps per second")),
        ],
        ["an idle node's share of a core", resting.cell("share of a core", "0")],
        [f"the same with {idle} idle workers", resting.cell("share of a core", str(idle))],
    ]
    return format_table(FIGURE_HEADINGS, rows)


def features(measure: Measurement) -> str:
    talk = measure.table("bench_talk.py --quick")
    queue = measure.table("bench_queue.py --quick")
    lives = measure.table("bench_long_lives.py --quick")
    command = "bench_steps.py --encrypt --setups embedded --values model --loads 32 --plain"
    sealed = measure.tables(f"{command} --rounds {measure.size(8, 1)}")[1]

    def in_steps(*cases: str) -> str:
        return span((talk.number("x bare step", f"one node: {x}", "32") for x in cases), 1)

    plain, queued = (queue.number("CPU us/op", f"one node: {x}") for x in ("plain", "one queue"))
    created = statistics.median(json.loads(lives.cell("value", "CPU to create")))
    actor = span((created / 1000, lives.number("value", "CPU to wake") / 1000), 1)
    values = talk.number("per second", "one node: stream", "32")
    replayed = lives.number("value", "recovered steps per second")
    rows = {
        "a child workflow in its parent's Raft group": f"{in_steps('child, same')} empty steps",
        "a child workflow in another group": f"{in_steps('child, other')} empty steps",
        "an update of an actor, or a promise": (
            f"{in_steps('update, one', 'update, 1', 'promise')} empty steps"
        ),
        "a stream": f"{round(values, -3):,.0f} values per second",
        "a run of one step": f"{plain / 1000:.2f} ms of CPU time",
        "the same in a queue": f"{queued / 1000:.2f} ms of CPU time",
        "creating an actor, or waking an idle one": f"{actor} ms of CPU time",
        "replaying a history": f"{round(replayed, -3):,.0f} steps per second",
        "encryption": f"{number_in(sealed.rows[0][2]):.2f} times the steps per second",
    }
    return format_table(["feature", "cost"], rows.items())


def growth(measure: Measurement) -> str:
    titles = {
        "loop": "a loop that passes a list of models to each step",
        "pydantic_ai": "a chat with pydantic-ai",
        "langgraph": "a LangGraph thread",
        "actor": "an actor with a plain list",
    }
    table = measure.table(f"bench_growth.py --turns {measure.size(40, 1)}")
    columns = table.headings[2:]
    rows = [
        [title, *(", ".join(f"{float(x):.1f}" for x in table.column(c, name)) for c in columns)]
        for name, title in titles.items()
    ]
    return format_table(["program", *columns], rows)


def storage(measure: Measurement) -> str:
    table = measure.table("bench_storage.py" + measure.size("", " --quick"))
    titles = (
        "nothing else, with a state of 200 MB",
        "backup by the writer, with the digest",
        "`VACUUM INTO` by a reader",
        "backup by a reader",
        "nothing else, with a log of 10^6 entries of 120 B",
        "compaction of all but 1,000 of these entries",
    )
    columns = [table.column(x, "commit") for x in ("per second", "p50 ms", "p99 ms")]
    rows = zip(titles, *columns, strict=True)
    return format_table(["during", "commits per second", "p50 ms", "p99 ms"], rows)
