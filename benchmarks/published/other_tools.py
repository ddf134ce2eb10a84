"""The tables of ``docs/comparison.md``. Each function returns the Markdown of its tables."""

from support.tables import Table, format_table, tables_in

from published.measurement import Measurement

DELAY = "ms from the view to a finished job"
RATE = "jobs per second from a backlog"


def peers_table(measure: Measurement, options: str) -> Table:
    command = f"bench_peers.py {{}} {options} --seconds {measure.size(1, 0.1)}"
    printed = measure.output(measure.in_rounds(command), measure.peers)
    measure.tools += printed.splitlines()[1].split("; ")
    return tables_in(printed)[0]


def peers(measure: Measurement) -> str:
    table = peers_table(measure, "")
    return format_table(table.headings, table.rows)


def large_values(measure: Measurement) -> str:
    values = {
        "chat": "60 Pydantic messages, and each step adds one",
        "api": "nested JSON, and each step returns a changed copy",
        "records": "500 models, and each step returns changed copies",
        "query": "1,000 rows as dicts, which the steps only read",
    }
    table = peers_table(measure, f"--setups embedded --values {' '.join(values)}")
    rows = [
        [title, *(f"{table.number(f'{name}, {n} at once', '**ratio'):.2f}" for n in (1, 32))]
        for name, title in values.items()
    ]
    return format_table(["value", "ratio to DBOS, 1 at once", "32 at once"], rows)


def jobs_table(measure: Measurement, options: str, backlog: int) -> Table:
    measure.uses("Django")
    command = f"bench_jobs.py {options} --backlogs {measure.size(backlog, 40)}"
    return measure.table(measure.in_rounds(command))


def median(table: Table, contender: str, figure: str) -> str:
    return table.cell(contender, figure).split()[0]


def multiple(table: Table, contender: str, other: str) -> str:
    return f"{table.number(contender, RATE) / table.number(other, RATE):.2f}"


def tasks(measure: Measurement) -> str:
    measure.uses("Procrastinate", "Celery")
    options = "--contenders task app app-outbox procrastinate celery"
    if measure.against:
        options += f" --against '{measure.against}'"
    table = jobs_table(measure, options, 3000)
    figures = (RATE, DELAY, "ms of CPU time per job")
    rows = [[name, *(table.cell(name, each) for each in figures)] for name in table.headings[1:]]
    return format_table(["", *figures], rows)


def other_jobs(measure: Measurement) -> str:
    measure.uses("django-vtasks", "django-tasks-db")
    options = "--contenders task task-process direct queued django-vtasks django-tasks-db"
    table = jobs_table(measure, options, 2000)
    task, *others = table.headings[1:]
    rows = [[name, multiple(table, name, task), median(table, name, DELAY)] for name in others]
    return format_table(["", "rate, as a multiple of a Django task's", DELAY], rows)


def rendering(measure: Measurement) -> str:
    measure.uses("Procrastinate", "Celery", "django-vtasks", "django-tasks-db")
    table = jobs_table(measure, "--job report", 300)
    figures = (RATE, "MB of memory")
    rows = [[name, *(median(table, name, each) for each in figures)] for name in table.headings[1:]]
    return format_table(["", *figures], rows)


def task_cores(measure: Measurement) -> str:
    contenders = "task task-pinned task-cores task-process task-process-4"
    table = jobs_table(measure, f"--job report --contenders {contenders}", 300)
    threads, pinned, cores, process, four = table.headings[1:]
    setups = (
        ("threads, with the node kept on one core", "threads", pinned, threads),
        ("threads, with `--cores 2`", "threads", cores, threads),
        ("`process`, with `--processes 4`", "`process`", four, process),
    )
    rows = [
        [title, versus, multiple(table, name, other), median(table, name, "MB of memory")]
        for title, versus, name, other in setups
    ]
    return format_table(["set-up", "compared with", "rate, as a multiple", "MB of memory"], rows)
