"""Measures published tables, and writes them into the manual with the machine, commit and date.

Each table is written as soon as it has been measured, and the README's headlines are then computed
again. Run nothing else meanwhile. README.md in this folder says what each table needs.

    python benchmarks/publish.py steps cores
    python benchmarks/publish.py tasks --against COMMIT
    python benchmarks/publish.py all --peers FOLDER
"""

import argparse
import tempfile
from pathlib import Path

from comparison.rounds import positive
from published import other_tools, pages, scale, speed
from published.headlines import headlines
from published.measurement import Measurement
from support.common import progress

TABLES = {
    "peers": other_tools.peers,
    "large-values": other_tools.large_values,
    "tasks": other_tools.tasks,
    "other-jobs": other_tools.other_jobs,
    "rendering": other_tools.rendering,
    "task-cores": other_tools.task_cores,
    "steps": speed.steps,
    "cores": speed.cores,
    "bursts": speed.bursts,
    "pacing": speed.pacing,
    "workers": speed.workers,
    "features": speed.features,
    "growth": speed.growth,
    "storage": speed.storage,
    "dashboard": scale.dashboard,
    "memory": scale.memory,
    "failures": scale.failures,
    "waiting": scale.waiting,
    "restart": scale.restart,
    "waking": scale.waking,
    "many-runs": scale.many_runs,
    "moves": scale.moves,
}


def publish(name: str, chosen: argparse.Namespace) -> None:
    with tempfile.TemporaryDirectory(prefix="flowactor-bench-") as folder:
        rounds = 1 if chosen.trial else chosen.rounds
        measure = Measurement(Path(folder), chosen.trial, rounds, chosen.against, chosen.peers)
        text = f"{TABLES[name](measure)}\n\n{measure.describe()}"
    print(f"{text}\n", flush=True)
    if not (chosen.trial or chosen.print_only):
        pages.write(name, text)
        pages.write("headlines", headlines())


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add, choices = parser.add_argument, [*TABLES, "all"]
    add("tables", nargs="+", choices=choices, metavar="TABLE", help=", ".join(choices))
    add("--rounds", type=positive, default=3, help="for the tables that report medians")
    add("--against", metavar="COMMIT", help='add a row for another version to "tasks"')
    add("--peers", type=Path, metavar="FOLDER", help="where DBOS and Restate are installed")
    add("--print-only", action="store_true", help="leave the manual unchanged")
    add("--trial", action="store_true", help="check the set-up at a tiny size, and write nothing")
    chosen = parser.parse_args()
    names, failed = list(TABLES) if "all" in chosen.tables else chosen.tables, []
    if chosen.peers is None and {"peers", "large-values"} & set(names):
        parser.error('"peers" and "large-values" need --peers. See `bench_peers.py --help`')
    for name in names:
        pages.find(name)  # fail before the measurements rather than after them
    for name in names:
        try:
            publish(name, chosen)
        except (ChildProcessError, ModuleNotFoundError) as error:  # the other tables may still work
            progress(f"{name}: {error}")
            failed.append(name)
    if failed:
        raise SystemExit(f"These tables have not been measured: {', '.join(failed)}")


if __name__ == "__main__":
    main()
