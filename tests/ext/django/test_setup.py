"""Settings, migrations, ``make_app`` and the management command."""

import json
import runpy
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from importlib.util import find_spec

import pytest
from django.conf import settings
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.core.management import CommandError, call_command
from django.test import override_settings

import flowactor as fa
import flowactor.ext.django
from flowactor.ext.django import conf, make_app
from tests.ext.django.conftest import check_ids
from tests.ext.django.shop import workflows

PLAIN_APP = fa.App([])


def test_the_migrations_match_the_models(databases):
    """Otherwise ``makemigrations`` would write into the installed package."""
    call_command("makemigrations", "flowactor", check=True, dry_run=True, verbosity=0)
    assert check_ids(databases=["default", "postgres"]) == []


@pytest.mark.parametrize(("mode", "count"), [(None, 1), ("deferred", 1), ("IMMEDIATE", 0)])
def test_a_check_names_the_setting_that_sqlite_needs(configure, mode, count):
    """Without it, concurrent tasks fail with "database is locked"."""
    configure("legacy", {"OPTIONS": {"transaction_mode": mode}})
    hints = [each.hint for each in checks.run_checks(databases=[]) if "'legacy'" in each.msg]
    assert ["transaction_mode" in hint for hint in hints] == [True] * count


def test_each_usable_database_gets_a_relay():
    """A router can exclude a database, and the settings can list them."""
    names = [schedule.name for schedule in make_app().schedules]
    assert names == [
        "django_outbox",
        "django_outbox_legacy",
        "django_outbox_mysql",
        "django_outbox_postgres",
    ]
    with override_settings(FLOWACTOR={"databases": ["postgres"], "release": 3}):
        app = make_app()
    assert ([each.name for each in app.schedules], app.release) == (names[3:], 3)


@pytest.mark.parametrize(
    ("setting", "message"),
    [
        ({"conect": "a:1"}, "unknown option 'conect'"),
        ({"connect": 7400}, r"FLOWACTOR\['connect'\] must be a string"),
        ({"databases": ["nowhere"]}, "'nowhere', which is not in DATABASES"),
        ({"keep": -1}, "keep is -1"),
        ({"concurrency": 5}, "a different value for 'concurrency'"),
        ("127.0.0.1:1", "must be a dict"),
    ],
    ids=["name", "type", "database", "keep", "conflict", "no dict"],
)
def test_invalid_settings_are_explained(setting, message):
    """``manage.py check`` reports them too."""
    with override_settings(FLOWACTOR=setting):
        with pytest.raises(ImproperlyConfigured, match=message):
            conf.load()
        assert [error.id for error in checks.run_checks(databases=[])] == ["flowactor.E001"]


def test_an_override_applies_although_another_thread_is_reading_the_old_settings():
    """The relays of a test's node read the settings at any time."""
    is_reading, may_finish = threading.Event(), threading.Event()

    class SlowRouter:
        def allow_migrate(self, db, app_label, **hints):
            is_reading.set()
            return may_finish.wait(30)

    with override_settings(DATABASE_ROUTERS=[SlowRouter()]), ThreadPoolExecutor() as pool:
        old = pool.submit(conf.load)
        assert is_reading.wait(30)
        with override_settings(FLOWACTOR={"release": 7}):
            may_finish.set()
            old.result()
            assert make_app().release == 7


def test_the_settings_must_name_an_app_from_make_app():
    """A plain app would silently leave tasks and outbox rows waiting."""

    def load(path):
        with override_settings(FLOWACTOR={"app": path}):
            return runpy.run_path(find_spec("flowactor.ext.django.project").origin)["app"]

    assert load(f"{workflows.__name__}:app") is workflows.app
    with pytest.raises(ImproperlyConfigured, match="make_app instead of"):
        load(f"{__name__}:PLAIN_APP")
    with pytest.raises(ImproperlyConfigured, match="Write MODULE:NAME"):
        load(workflows.__name__)


@pytest.mark.parametrize(
    ("project_zone", "options", "is_refused"),
    [
        ("Asia/Tokyo", {"cron": "0 2 * * *"}, True),
        ("Europe/London", {"cron": "0 2 * * *"}, True),
        ("Etc/UTC", {"cron": "0 2 * * *"}, False),
        ("Asia/Tokyo", {"cron": "0 2 * * *", "timezone": "UTC"}, False),
        ("Asia/Tokyo", {"every": 60}, False),
        ("Asia/Tokyo", {"cron": "*/5 * * * *"}, False),
    ],
)
def test_a_schedule_needs_its_zone_if_the_project_has_another(project_zone, options, is_refused):
    """Its author may have meant either zone, unless the times do not depend on it."""
    schedule = fa.Schedule("nightly", fa.call(workflows.echo.run, "a"), **options)
    refusal = pytest.raises(fa.ConfigurationError, match=project_zone)
    with override_settings(TIME_ZONE=project_zone), refusal if is_refused else nullcontext():
        assert schedule in make_app(schedules=[schedule]).schedules


def test_commands_reach_the_cluster_from_the_settings(client, capsys, monkeypatch):
    """Subcommands do too, and a failure becomes a ``CommandError``."""
    monkeypatch.delenv("FLOWACTOR_CONNECT", raising=False)
    call_command("flowactor", "start", "echo", '"hi"', "--id", "by command")
    assert client.get_handle("by command").result() == ["hi"]
    capsys.readouterr()
    call_command("flowactor", "schedules", "list", "--json")
    assert "django_outbox" in json.dumps(capsys.readouterr().out)
    with pytest.raises(CommandError, match="exit code 4"):
        call_command("flowactor", "show", "nothing")


def test_the_key_file_is_no_default_for_the_keys_of_a_retry(client, tmp_path, monkeypatch):
    """Both options are called ``--keys``. The retry must get as far as looking for the run."""
    monkeypatch.delenv("FLOWACTOR_CONNECT", raising=False)
    encrypted = override_settings(FLOWACTOR=settings.FLOWACTOR | {"keys": tmp_path / "keys"})
    with encrypted, pytest.raises(CommandError, match="exit code 4"):
        call_command("flowactor", "retry", "nothing")


def test_a_backup_is_not_served_at_the_address_of_the_cluster(client, tmp_path, capsys):
    """The site would read old results from it while its own node is down."""
    with pytest.raises(CommandError, match="exit code 2"):
        call_command("flowactor", "backup", "inspect", str(tmp_path))
    assert "Missing option '--listen'" in capsys.readouterr().err


def test_the_help_does_not_ask_for_the_app_of_the_settings(capsys):
    """The app is the only required option of a worker."""
    call_command("flowactor", "worker", "--help")
    assert "required" not in capsys.readouterr().out


def test_a_command_that_takes_the_app_as_an_argument_gets_it_too(client, monkeypatch):
    """``call_command`` must not restart its caller's process to fix the hash seed."""
    monkeypatch.delenv("PYTHONHASHSEED", raising=False)
    monkeypatch.setattr("os.execve", lambda *_: pytest.fail("the process would be restarted"))
    call_command("flowactor", "check", "--type", "django_outbox")


def test_a_missing_library_says_what_to_install(monkeypatch):
    """The backend also names the backport for Django 5.2."""
    for name in ("django.tasks", "django_tasks"):
        monkeypatch.setitem(sys.modules, name, None)
    for name in ("backend", "framework"):
        monkeypatch.delitem(sys.modules, f"flowactor.ext.django.{name}", raising=False)
    with pytest.raises(ImportError, match="pip install 'django-tasks"):
        flowactor.ext.django.Backend  # noqa: B018
    monkeypatch.setitem(sys.modules, "django", None)
    with pytest.raises(ModuleNotFoundError, match=r"pip install 'flowactor\[django\]'"):
        runpy.run_path(flowactor.ext.django.__file__)
