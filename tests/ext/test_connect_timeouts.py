"""flowactor limits the wait for a new connection only if the user has set no timeout."""

import pytest

from flowactor.ext.time_limits import ANSWER_SECONDS, connect_in_time

SERVICES = "[patient]\nhost=db\nconnect_timeout=60\n\n# a comment\n[plain]\nhost=db\n"


@pytest.fixture(autouse=True)
def _services(tmp_path, monkeypatch):
    (tmp_path / "own.conf").write_text(SERVICES)
    (tmp_path / "pg_service.conf").write_text("[of_system]\nhost=db\n")
    monkeypatch.setenv("PGSERVICEFILE", str(tmp_path / "own.conf"))
    monkeypatch.setenv("PGSYSCONFDIR", str(tmp_path))
    for name in ("PGSERVICE", "PGCONNECT_TIMEOUT"):
        monkeypatch.delenv(name, raising=False)


@pytest.mark.parametrize("driver", ["psycopg", "psycopg2"])
@pytest.mark.parametrize(
    ("environment", "arguments", "parameters", "expected"),
    [
        ({}, [""], {}, ANSWER_SECONDS),
        ({}, [], {"connect_timeout": 60}, 60),
        ({"PGCONNECT_TIMEOUT": "60"}, [], {}, None),
        ({}, ["host=db connect_timeout=60"], {}, None),
        ({}, [], {"dsn": "postgresql://db/shop?connect_timeout=60"}, None),
        ({}, [], {"service": "patient"}, "60"),
        ({"PGSERVICE": "patient", "PGCONNECT_TIMEOUT": "5"}, [], {}, "60"),
        ({}, ["service=patient"], {}, "60"),
        ({"PGSERVICE": "patient"}, [], {"service": "plain"}, ANSWER_SECONDS),
        ({}, [], {"service": "of_system"}, ANSWER_SECONDS),
    ],
)
def test_no_timeout_of_libpq_is_overridden(
    monkeypatch, driver, environment, arguments, parameters, expected
):
    """A parameter would take precedence over a connection string, a service and the environment."""
    for name, value in environment.items():
        monkeypatch.setenv(name, value)
    assert connect_in_time(dict, driver, parameters, arguments).get("connect_timeout") == expected


@pytest.mark.parametrize(("driver", "expected"), [("psycopg", ANSWER_SECONDS), ("psycopg2", None)])
def test_only_psycopg2_may_find_a_timeout_in_an_unknown_service(driver, expected):
    """Version 3 ignores the timeout of a service, and would wait for over two minutes."""
    given = connect_in_time(dict, driver, {"service": "in_a_file_that_only_libpq_finds"})
    assert given.get("connect_timeout") == expected


def test_the_connect_timeout_of_pymysql_also_covers_the_handshake():
    """Otherwise flowactor's own timeouts for the handshake would cut it short."""

    class Connection(dict): ...

    given = connect_in_time(Connection, "pymysql", {"connect_timeout": 60})
    assert given == {"connect_timeout": 60, "read_timeout": 60, "write_timeout": 60}
