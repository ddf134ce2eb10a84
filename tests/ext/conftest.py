"""Real database servers for the tests of integrations. This file imports no other library than
pytest at the top, because some of these tests also run in a small environment.

The tests for MySQL use MariaDB. Set ``FLOWACTOR_TEST_MYSQL=1`` to use MySQL itself.
"""

import itertools
import os
import pwd
import shutil
import socket
import subprocess
import tempfile
import time
from contextlib import contextmanager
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


def without_root(folder):
    """The options for a server's process in this folder. Servers refuse to run as root."""
    if os.geteuid():
        return {"cwd": folder}
    nobody = pwd.getpwnam("nobody")
    os.chown(folder, nobody.pw_uid, nobody.pw_gid)
    return {"cwd": folder, "user": nobody.pw_uid, "group": nobody.pw_gid, "extra_groups": []}


def program(name):
    """The path of a server's program. Debian does not put all of them on a user's PATH."""
    found = shutil.which(name, path=f"{os.environ['PATH']}:/usr/sbin")
    if found is None:
        pytest.fail(f"these tests need {name}: see docs/contributing.md")
    return Path(found).resolve()


@contextmanager
def serving(command, port, folder):
    """Run a server in the folder, and wait until it listens."""
    log, deadline = Path(folder, "output"), time.monotonic() + 100
    with log.open("w") as output:
        server = subprocess.Popen(command, stdout=output, stderr=output, **without_root(folder))
    try:
        while True:
            with socket.socket() as probe:
                if probe.connect_ex((HOST, port)) == 0:
                    break
            assert server.poll() is None, log.read_text()
            assert time.monotonic() < deadline, log.read_text()
            time.sleep(0.05)
        yield
    finally:
        server.kill()
        server.wait()


@contextmanager
def postgres_server(max_connections=100):
    """Start a server, and yield its port."""
    with tempfile.TemporaryDirectory(prefix="flowactor-postgres-") as folder:
        options = without_root(folder)
        data, log = Path(folder, "data"), Path(folder, "log")
        initial = ("--auth=trust", "--no-sync", "--encoding=UTF8", "--locale=C")
        run_postgres_program("initdb", "-D", data, "-U", USER, *initial, **options)
        port = free_port()
        with (data / "postgresql.conf").open("a") as settings:
            settings.write(
                f"listen_addresses = '{HOST}'\nport = {port}\nunix_socket_directories = ''\n"
                "fsync = off\nfull_page_writes = off\nshared_buffers = 16MB\n"
                f"max_connections = {max_connections}\n"
            )
        run_postgres_program("pg_ctl", "start", "--wait", "-D", data, "-l", log, **options)
        try:
            yield port
        finally:
            run_postgres_program("pg_ctl", "stop", "--mode=immediate", "-D", data, **options)


@pytest.fixture(scope="session")
def postgres_port():
    """Starts one server for the session, and yields its port."""
    with postgres_server() as port:
        yield port


@pytest.fixture
def other_postgres():
    """A database on a second server."""
    with postgres_server() as port:
        yield PostgresDatabase(port, "postgres")


@pytest.fixture
def postgres(postgres_port):
    """A new, empty database."""
    name = f"test_{next(DATABASE_NUMBERS)}"
    run_postgres_program("createdb", "-h", HOST, "-p", postgres_port, "-U", USER, name)
    return PostgresDatabase(postgres_port, name)


@contextmanager
def pgbouncer(postgres_port, **settings):
    """Start PgBouncer in transaction mode for all databases of the server, and yield its port."""
    port = free_port()
    own = {"listen_addr": HOST, "listen_port": port, "unix_socket_dir": "", "auth_type": "any"}
    lines = [f"{k} = {v}" for k, v in (own | {"pool_mode": "transaction"} | settings).items()]
    databases = f"[databases]\n* = host={HOST} port={postgres_port} user={USER}"
    with tempfile.TemporaryDirectory(prefix="flowactor-pgbouncer-") as folder:
        Path(folder, "pgbouncer.ini").write_text("\n".join([databases, "[pgbouncer]", *lines, ""]))
        with serving([program("pgbouncer"), "pgbouncer.ini"], port, folder):
            yield port


@pytest.fixture
def pgbouncer_port(postgres_port):
    """It hands out the session that was returned last, so a setting that leaks is seen at once."""
    with pgbouncer(postgres_port) as port:
        yield port


@dataclass(frozen=True)
class MySQLDatabase:
    """Where to find one database. The user has all rights and needs no password."""

    port: int
    name: str = ""
    host: str = HOST
    user: str = "root"

    @property
    def url(self) -> str:
        """The URL for a sync engine of SQLAlchemy."""
        return f"mysql+pymysql://{self.user}@{self.host}:{self.port}/{self.name}"

    def execute(self, statement):
        """Execute a statement on a connection of its own, and return the rows."""
        import pymysql

        address = {"host": self.host, "port": self.port, "database": self.name or None}
        with pymysql.connect(user=self.user, autocommit=True, **address) as connection:
            cursor = connection.cursor()
            cursor.execute(statement)
            return cursor.fetchall()


@pytest.fixture(scope="session")
def mysql_port():
    """Starts one server for the session, with the default limits and collation."""
    with tempfile.TemporaryDirectory(prefix="flowactor-mysql-") as folder:
        port, options = free_port(), ["--no-defaults", f"--datadir={folder}/data"]
        options += [f"--tmpdir={folder}"]  # a server that starts deletes all temporary tables there
        if os.environ.get("FLOWACTOR_TEST_MYSQL"):
            options += ["--mysqlx=OFF", "--skip-log-bin", "--performance-schema=OFF"]
            server = [program("mysqld"), *options]
            install = [*server, "--initialize-insecure"]
        else:
            options += ["--innodb-log-file-size=32M", "--debug-no-sync"]
            server = [program("mariadbd"), *options]
            root = "--auth-root-authentication-method=normal"
            install = [program("mariadb-install-db"), *options, root, "--skip-test-db", "--force"]
        subprocess.run(install, capture_output=True, check=True, **without_root(folder))
        server += [f"--bind-address={HOST}", f"--port={port}", f"--socket={folder}/socket"]
        with serving(server, port, folder):
            yield port


def create_mysql_database(port, name, charset="utf8mb4"):
    MySQLDatabase(port).execute(f"CREATE DATABASE {name} CHARACTER SET {charset}")
    return MySQLDatabase(port, name)


@pytest.fixture
def mysql(mysql_port):
    """A new, empty database."""
    return create_mysql_database(mysql_port, f"test_{next(DATABASE_NUMBERS)}")
