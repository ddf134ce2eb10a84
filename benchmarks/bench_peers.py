"""The workload of bench_steps.py on flowactor, on DBOS with PostgreSQL, and on Restate.

An embedded node is compared with DBOS, which is a library too. Node processes are compared with the
same number of Restate servers. Every system syncs each step to disk, on a majority in a cluster.
Everything listens on loopback only. The defaults take about five minutes.

Install the peers into a folder, with the same Python version that runs flowactor:

    sudo apt-get install postgresql
    python3 -m venv peers/venv
    peers/venv/bin/pip install dbos 'restate-sdk[serde]' hypercorn uvloop pydantic
    npm install --prefix peers --ignore-scripts @restatedev/restate-server

    python benchmarks/bench_peers.py peers
    python benchmarks/bench_peers.py peers --setups embedded --values chat api records query
"""

import argparse
import subprocess
from pathlib import Path

from comparison.rounds import (
    SETUPS,
    Case,
    System,
    alternate,
    flowactor_system,
    parser_with_rounds,
)
from comparison.workload import PASSED, STYLES, VALUES
from support.common import describe_machine
from support.tables import print_table

FIGURES = {"steps_per_second": "steps per second", "cpu_ms_per_step": "CPU time per step, ms"}
PRINT_VERSION = "import sys, importlib.metadata as m; print(sys.argv[1], m.version(sys.argv[1]))"


def find(folder: Path, pattern: str) -> str:
    found = sorted(folder.absolute().glob(pattern))
    if not found:
        raise SystemExit(f"{folder / pattern} does not exist. --help shows how to install it.")
    return str(found[-1])


def output(*command: str) -> str:
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout.strip()


def peer_of(setup: str, chosen: argparse.Namespace) -> tuple[System, str, list[str]]:
    """The system to compare a setup with, the style of its steps, and its versions."""
    python = find(chosen.peers, "venv/bin/python")
    if setup == "embedded":
        postgres = chosen.postgres or find(Path("/usr/lib/postgresql"), "*/bin/postgres")
        system = System("DBOS", "system_dbos.py", (str(Path(postgres).parent),), python)
        postgres_version = output(postgres, "--version").split()[2]
        versions = [output(python, "-c", PRINT_VERSION, "dbos"), f"PostgreSQL {postgres_version}"]
        return system, chosen.dbos_steps, versions
    program = find(chosen.peers, "node_modules/@restatedev/restate-server-*/bin/restate-server")
    title = f"Restate, {flowactor_system(setup).title}"
    system = System(title, "system_restate.py", (str(SETUPS[setup]), program), python)
    versions = [output(python, "-c", PRINT_VERSION, "restate-sdk"), output(program, "--version")]
    return system, "async", versions


def main() -> None:
    parser = parser_with_rounds(__doc__, ["integer", "model"], seconds=1.5)
    add = parser.add_argument
    add("peers", type=Path, help="the folder in which the peers are installed")
    add("--postgres", metavar="PROGRAM", help="the server program, if it is not Debian's")
    add("--dbos-steps", choices=STYLES, default="plain", help="how DBOS declares its steps")
    chosen = parser.parse_args()
    if chosen.setups != ["embedded"] and (others := set(chosen.values) - set(PASSED)):
        parser.error(f"{min(others)} can only be compared with DBOS: add --setups embedded")
    columns = [(name, load) for name in chosen.values for load in chosen.loads]
    plan, pairs, versions = {}, [], []
    for setup in chosen.setups:
        ours = flowactor_system(setup)
        ours = ours._replace(title=f"flowactor, {ours.title}")
        theirs, style, found = peer_of(setup, chosen)
        plan[ours] = [Case(name, "async", load) for name, load in columns]
        plan[theirs] = [Case(name, style, load) for name, load in columns]
        pairs.append((ours, theirs))
        versions += found
    results = alternate(plan, chosen)
    print(f"{describe_machine()}. Medians of {chosen.rounds} rounds of {chosen.seconds} s.")
    print("; ".join(dict.fromkeys(versions)))
    headings = [f"{VALUES[name].title}, {load} at once" for name, load in columns]
    for figure, title in FIGURES.items():
        rows = []
        for ours, theirs in pairs:
            rows += [
                [system.title, *(results.median(system, case, figure) for case in plan[system])]
                for system in (ours, theirs)
            ]
            both = zip(plan[ours], plan[theirs], strict=True)
            ratios = [results.ratio((ours, one), (theirs, other), figure) for one, other in both]
            rows.append(["**ratio**", *ratios])
        print_table(title[0].upper() + title[1:], [title, *headings], rows)
    results.exit_if_incomplete()


if __name__ == "__main__":
    main()
