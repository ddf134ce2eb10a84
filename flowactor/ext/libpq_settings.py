"""Chooses the connect timeout for psycopg 2 and 3, without overriding one that the user has set.

libpq takes each setting from the first of these places that has it: the connection's parameters,
the service that they name, and the environment. So a parameter that flowactor adds would override
the other two. psycopg 3 enforces the timeout itself, and does not read services. So a service's
timeout is passed as a parameter.
"""

import configparser
import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from importlib import import_module
from pathlib import Path
from typing import Any, Final

_PARSERS: Final = {
    "psycopg": ("psycopg.conninfo", "conninfo_to_dict"),
    "psycopg2": ("psycopg2.extensions", "parse_dsn"),
}
"""The function of each driver that parses a connection string."""


def missing_connect_timeout(
    driver_name: str, arguments: Sequence[Any], parameters: Mapping[str, Any], default: int
) -> int | str | None:
    """Return the ``connect_timeout`` to add to these arguments, or None if the driver has one."""
    settings = {name: value for name, value in parameters.items() if value is not None}
    if text := next(iter(arguments), None) or settings.get("conninfo") or settings.get("dsn"):
        module, parser = _PARSERS[driver_name]
        settings = getattr(import_module(module), parser)(text) | settings
    if "connect_timeout" in settings:
        return None
    name = settings.get("service") or os.environ.get("PGSERVICE")
    service = {} if name is None else _settings_of(name)
    if service is None and driver_name == "psycopg2":
        return None  # libpq may find a timeout
    if service and "connect_timeout" in service:
        return service["connect_timeout"]
    return None if os.environ.get("PGCONNECT_TIMEOUT") else default


def _settings_of(service: str) -> dict[str, str] | None:
    """None if the service is defined in a file whose location only libpq knows."""
    files = [os.environ.get("PGSERVICEFILE") or os.path.expanduser("~/.pg_service.conf")]  # noqa: PTH111  # it never raises
    if folder := os.environ.get("PGSYSCONFDIR"):
        files.append(str(Path(folder, "pg_service.conf")))
    for file in files:
        services = configparser.RawConfigParser(strict=False)
        with suppress(configparser.Error):  # libpq accepts more, such as lines for LDAP
            services.read(file, encoding="latin-1")
            if services.has_section(service):
                return dict(services[service])
    return None
