"""The migration that indexes the outbox. ``tests/ext/outbox/test_backlog.py`` counts the work."""

import pytest
from django.core.management import call_command
from django.db import connections

from flowactor.ext.django import models
from flowactor.ext.django.tables import Tables
from tests.ext.outbox.backlog import add_starts, read

pytestmark = pytest.mark.processes


def indexes(alias):
    connection = connections[alias]
    with connection.cursor() as cursor:
        return {
            (table, *index["columns"])
            for table in ("flowactor_start", "flowactor_message")
            for index in connection.introspection.get_constraints(cursor, table).values()
            if index["index"]
        }


@pytest.mark.parametrize("alias", ["default", "postgres", "mysql"])
def test_a_backlog_is_read_before_and_after_the_migration(databases, alias):
    """The migration can also be reversed, and repeated after an interruption."""

    def migrate(*target, **options):
        call_command("migrate", "flowactor", *target, database=alias, verbosity=0, **options)

    tables = Tables(alias)
    try:
        migrate("0003")
        before = indexes(alias)
        add_starts(tables, range(200))
        read(tables)
        migrate()
        read(tables)
        migrate("0003", fake=True)
    finally:
        migrate()
        models.Start.objects.using(alias).all().delete()
    assert indexes(alias) - before == {
        ("flowactor_start", "workflow_id"),
        ("flowactor_start", "created", "key"),
        ("flowactor_message", "workflow_id"),
    }
