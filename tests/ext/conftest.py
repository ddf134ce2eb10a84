"""A real PostgreSQL server for the tests of integrations. This file imports no other library than
pytest, because some of these tests also run in a small environment.
"""

import itertools
import os
import pwd
import shutil
import socket
import subprocess
import tempfile
from dataclasses import dataclass
from pathlib import Path

import pytest

HOST = "127.0.0.1"
USER = "flowactor"
DATABASE_NUMBERS = itertools.count(1)

# No library may send telemetry or traces, neither from a test nor from a process that it starts.
os.environ.update(
    LANGSMITH_TRACING="false", LANGCHAIN_TRACING_V2="false", OPENAI_AGENTS_DISABLE_TRACING="1"
)


@dataclass(frozen=True)
class PostgresDatabase:
    """Where to find one database. The user is a superuser and needs no password."""

    port: int
    name: str
    host: str = HOST
    user: str = USER

    @property
    def url(self) -> str:
        """The URL for SQLAlchemy, for both sync and async engines."""
        return f"postgresql+psycopg://{self.user}@{self.host}:{self.port}/{self.name}"


def postgres_program(name):
    """The path of one of PostgreSQL's programs. Debian does not put all of them on the PATH."""
    installed = Path("/usr/lib/postgresql").glob("*/bin/initdb")
    newest = max(installed, key=lambda path: float(path.parts[-3]), default=None)
    initdb = shutil.which("initdb") or newest
    if initdb is None:
        pytest.fail("these tests need PostgreSQL: install it, or put its initdb on the PATH")
    return Path(initdb).resolve().with_name(name)


def run_postgres_program(name, *arguments, **options):
    command = [postgres_program(name), *map(str, arguments)]
    environment = {key: value for key, value in os.environ.items() if not key.startswith("PG")}
    done = subprocess.run(
        command, capture_output=True, text=True, check=False, env=environment, **options
    )
    assert done.returncode == 0, f"{name} failed:\n{done.stdout}{done.stderr}"


def free_port():
    with socket.socket() as probe:
        probe.bind((HOST, 0))
        return probe.getsockname()[1]


@pytest.fixture(scope="session")
def postgres_port():
    """Starts one server for the session, and yields its port."""
    with tempfile.TemporaryDirectory(prefix="flowactor-postgres-") as folder:
        options = {"cwd": folder}
        if os.geteuid() == 0:  # PostgreSQL refuses to run as root
            nobody = pwd.getpwnam("nobody")
            os.chown(folder, nobody.pw_uid, nobody.pw_gid)
            options |= {"user": nobody.pw_uid, "group": nobody.pw_gid, "extra_groups": []}
        data, log = Path(folder, "data"), Path(folder, "log")
        initial = ("--auth=trust", "--no-sync", "--encoding=UTF8", "--locale=C")
        run_postgres_program("initdb", "-D", data, "-U", USER, *initial, **options)
        port = free_port()
        with (data / "postgresql.conf").open("a") as settings:
            settings.write(
                f"listen_addresses = '{HOST}'\nport = {port}\nunix_socket_directories = ''\n"
                "fsync = off\nfull_page_writes = off\nshared_buffers = 16MB\n"
            )
        run_postgres_program("pg_ctl", "start", "--wait", "-D", data, "-l", log, **options)
        try:
            yield port
        finally:
            run_postgres_program("pg_ctl", "stop", "--mode=immediate", "-D", data, **options)


@pytest.fixture
def postgres(postgres_port):
    """A new, empty database."""
    name = f"test_{next(DATABASE_NUMBERS)}"
    run_postgres_program("createdb", "-h", HOST, "-p", postgres_port, "-U", USER, name)
    return PostgresDatabase(postgres_port, name)
