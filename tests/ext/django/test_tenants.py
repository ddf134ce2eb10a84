"""A project with django-tenants, which needs settings and a process of its own."""

import os
import subprocess
import sys
from importlib.util import find_spec

import pytest

pytestmark = pytest.mark.processes

PROGRAM = """
import sys
import django
from django.conf import settings

APPS = ["django.contrib.contenttypes", "django.contrib.auth", "flowactor.ext.django"]
host, port, user, name, folder = sys.argv[1:]
settings.configure(
    INSTALLED_APPS=["django_tenants", *APPS], SHARED_APPS=APPS, TENANT_APPS=APPS,
    TENANT_MODEL="auth.Group", TENANT_DOMAIN_MODEL="auth.Group",  # never queried
    DATABASE_ROUTERS=["django_tenants.routers.TenantSyncRouter"],
    DATABASES={"default": {
        "ENGINE": "django_tenants.postgresql_backend",
        "HOST": host, "PORT": port, "USER": user, "NAME": name,
    }},
)
django.setup()
from django.contrib.auth.models import Group
from django.core.management import call_command
from django.core.management.commands import migrate
from django.db import connection, transaction
import flowactor as fa
from flowactor.ext.django import conf, make_app, models, once, start

connection.cursor().execute("CREATE SCHEMA acme")
for schema in ("acme", "public"):  # the tenant gets copies of our tables, which nobody reads
    connection.set_schema(schema)
    call_command(migrate.Command(), verbosity=0)

@fa.step
@once
def write() -> str:
    connection.set_schema("acme", include_public=False)
    return Group.objects.create(name="staff").name

@fa.step
def look(tenant: str = "") -> str:
    inherited = connection.schema_name
    connection.set_schema(tenant or inherited)
    return inherited

@fa.workflow
async def both() -> list[str]:
    return [await write(), await look(), await look()]

settings.TENANT_APPS = APPS[:2]  # now the router refuses our app while a tenant is selected
conf.forget()
connection.set_schema("acme")
with transaction.atomic():
    start(fa.call(both), id="order")
config = fa.NodeConfig(data=folder, listen="127.0.0.1:0", bootstrap=True)
with fa.sync.Node(make_app([both]), config) as node:
    node.client.execute("django_outbox")
    print(node.client.get_handle("order").result(60))
print(Group.objects.count(), models.Step.objects.count(), models.Start.objects.count())

with fa.sync.Node(fa.App([look]), config) as node:  # without the integration
    print([node.client.execute(look.run, "acme") for _ in range(3)])
"""


BEHIND_PGBOUNCER = """
import psycopg
from django.db import connections

connection.close()
connections.settings["default"]["PORT"] = pooler = os.environ["POOLER"]
settings.TENANT_LIMIT_SET_CALLS = True

@fa.step
def write_and_count() -> tuple[str, int]:
    write.function()
    with psycopg.connect(host=host, port=pooler, user=user, dbname=name) as other:
        inherited = other.execute("SELECT current_schema()").fetchone()[0]
    with transaction.atomic():  # or the relay may take the session between SET and SELECT
        return inherited, Group.objects.count()

config = fa.NodeConfig(data=folder, listen="127.0.0.1:0", bootstrap=True)
with fa.sync.Node(make_app([write_and_count]), config) as node:
    print(node.client.execute(write_and_count.run))
"""


def test_no_client_of_pgbouncer_inherits_a_tenant(postgres, pgbouncer_port, tmp_path):
    """After the transaction, the step's own queries still reach its tenant."""
    if not find_spec("django_tenants"):
        pytest.skip("django-tenants is not installed")
    program = f"import os\n{PROGRAM.partition('settings.TENANT_APPS = ')[0]}{BEHIND_PGBOUNCER}"
    arguments = (postgres.host, postgres.port, postgres.user, postgres.name, tmp_path)
    command = [sys.executable, "-c", program, *map(str, arguments)]
    environment = os.environ | {"POOLER": str(pgbouncer_port)}
    assert subprocess.check_output(command, env=environment, text=True) == "('public', 1)\n"


def test_tenants_use_the_shared_tables_and_do_not_leak(postgres, tmp_path):
    """The first request is a tenant's, and a step selects a tenant without the public schema."""
    if not find_spec("django_tenants"):  # importing it would need its settings
        pytest.skip("django-tenants is not installed")
    arguments = (postgres.host, postgres.port, postgres.user, postgres.name, tmp_path)
    command = [sys.executable, "-c", PROGRAM, *map(str, arguments)]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.stdout.splitlines() == [
        "['staff', 'public', 'public']",
        "1 0 0",
        "['public', 'public', 'public']",
    ], done.stderr
