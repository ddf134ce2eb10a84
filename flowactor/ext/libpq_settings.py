"""Finds out whether the user has set a connect timeout for libpq, which psycopg 2 and 3 use.

libpq takes each setting from the first of these places that has it: the connection's parameters,
the service that they name, and the environment. So a parameter that flowactor adds would override
the other two.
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


def may_have_connect_timeout(
    driver_name: str, arguments: Sequence[Any], parameters: Mapping[str, Any]
) -> bool:
    """Return False if the driver, called with these arguments, would use its default timeout."""
    settings = {name: value for name, value in parameters.items() if value is not None}
    if text := next(iter(arguments), None) or settings.get("conninfo") or settings.get("dsn"):
        module, parser = _PARSERS[driver_name]
        settings = getattr(import_module(module), parser)(text) | settings
    if "connect_timeout" in settings or os.environ.get("PGCONNECT_TIMEOUT"):
        return True
    service = settings.get("service") or os.environ.get("PGSERVICE")
    return service is not None and _service_may_have_timeout(service)


def _service_may_have_timeout(service: str) -> bool:
    files = [os.environ.get("PGSERVICEFILE") or os.path.expanduser("~/.pg_service.conf")]  # noqa: PTH111  # it never raises
    if folder := os.environ.get("PGSYSCONFDIR"):
        files.append(str(Path(folder, "pg_service.conf")))
    for file in files:
        services = configparser.RawConfigParser(strict=False)
        with suppress(configparser.Error):  # libpq accepts more, such as lines for LDAP
            services.read(file, encoding="latin-1")
            if services.has_section(service):
                return services.has_option(service, "connect_timeout")
    return True  # it is defined in a file whose location only libpq knows
