"""The workload on DBOS, with a PostgreSQL of its own: ``system_dbos.py FOLDER POSTGRES_BIN``.

PostgreSQL keeps its defaults, so each commit is synced. DBOS has a database connection and a thread
for each concurrent run, so that no run waits for a pool.
"""

import asyncio
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from dbos import DBOS

from comparison.workload import (
    STEPS,
    STYLES,
    VALUES,
    declared,
    first_step_function,
    free_ports,
    replaced,
    serve,
    server,
    step_function,
    summary,
    wait_until,
)

POOL_SIZE = 40


def workflow_of(name: str, style: str) -> Any:
    step, merge = DBOS.step()(step_function(name, style)), VALUES[name].merge
    first = DBOS.step()(first_step_function(name, style)) if merge else step

    async def asynchronous(value):
        value = await first(value)
        for _ in range(STEPS - 1):
            value = (merge or replaced)(value, await step(value))
        return summary(value) if merge else value

    def plain(value):
        value = first(value)
        for _ in range(STEPS - 1):
            value = (merge or replaced)(value, step(value))
        return summary(value) if merge else value

    run = plain if style == "plain" else asynchronous
    return DBOS.workflow()(declared(run, f"{name}_{style}", VALUES[name].hint))


@contextmanager
def postgres(folder: Path, programs: Path) -> Iterator[str]:
    """Run a new database server on loopback, and yield its URL."""
    options: dict[str, Any] = {"cwd": folder}
    if os.geteuid() == 0:  # PostgreSQL refuses to run as root
        options["user"] = "postgres"
        shutil.chown(folder, "postgres")
    data, port = str(folder / "data"), str(free_ports(1)[0])
    create = [programs / "initdb", "-D", data, "-U", "postgres", "-A", "trust", "--no-sync"]
    subprocess.run(create, check=True, stdout=subprocess.DEVNULL, **options)
    os.sync()

    def check() -> None:
        probe = [programs / "pg_isready", "-q", "-h", "127.0.0.1", "-p", port]
        if subprocess.run(probe, check=False).returncode:
            raise ConnectionError

    command = [str(programs / "postgres"), "-D", data, "-h", "127.0.0.1", "-p", port, "-k", ""]
    with server(command, folder / "postgres.log", signal.SIGQUIT, **options):
        wait_until("PostgreSQL", check)
        yield f"postgresql+psycopg://postgres@127.0.0.1:{port}/benchmark"


async def serve_with(workflows: dict[tuple[str, str], Any]) -> None:
    loop, threads = asyncio.get_running_loop(), ThreadPoolExecutor(POOL_SIZE)

    async def execute(name: str, style: str, value: Any) -> Any:
        if style == "plain":
            return await loop.run_in_executor(threads, workflows[name, style], value)
        return await workflows[name, style](value)

    await serve(execute)


def main(folder: Path, programs: Path) -> None:
    with postgres(folder, programs) as url:
        DBOS(
            config={
                "name": "benchmark",
                "system_database_url": url,
                "sys_db_pool_size": POOL_SIZE,
                "log_level": "ERROR",
                "enable_otlp": False,
                "run_admin_server": False,
            }
        )
        workflows = {(name, style): workflow_of(name, style) for name in VALUES for style in STYLES}
        DBOS.launch()
        try:
            asyncio.run(serve_with(workflows))
        finally:
            DBOS.destroy()


if __name__ == "__main__":
    main(Path(sys.argv[1]), Path(sys.argv[2]))
