"""The settings. The file ``choices.json`` has those that differ between the tests."""

import json
from importlib.util import find_spec
from pathlib import Path

import django

import flowactor as fa

CHOICES = json.loads(Path("choices.json").read_text())

SECRET_KEY = "only for tests"
INSTALLED_APPS = ["django.contrib.contenttypes", "django.contrib.auth", "catalog"]
INSTALLED_APPS += ["flowactor.ext.django", "django_tasks_db"]
INSTALLED_APPS += [] if find_spec("django.tasks") else ["django_tasks"]
OPTIONS = {"transaction_mode": "IMMEDIATE", "timeout": 60}
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db", "OPTIONS": OPTIONS}}
ROOT_URLCONF = "urls"
MIDDLEWARE = ["middleware.audit"]
TEMPLATES = [{"BACKEND": "django.template.backends.django.DjangoTemplates"}]
FORCE_SCRIPT_NAME = "/shop"
LANGUAGE_CODE = "de"
TIME_ZONE = "Europe/Berlin"

ADMINS = ["ann@example.com" if django.VERSION >= (6,) else ("Ann", "ann@example.com")]
EMAIL_BACKEND = "django.core.mail.backends.filebased.EmailBackend"
EMAIL_FILE_PATH = "mails"
LOGGING = {
    "version": 1,
    "disable_existing_loggers": True,
    "filters": {"cards": {"()": "notes.HideCards"}},
    "formatters": {"short": {"format": "%(levelname)s %(name)s %(message)s"}},
    "handlers": {
        "console": {"class": "logging.StreamHandler", "filters": ["cards"], "formatter": "short"},
        "file": {"class": "logging.FileHandler", "filename": "site.log", "formatter": "short"},
        "mail": {"class": "django.utils.log.AdminEmailHandler", "level": "ERROR"},
    },
    "root": {"handlers": ["console", "file", "mail"], "level": "WARNING"},
    "loggers": {"catalog.audit": {"level": "INFO"}},
}

TASKS = {"default": {"BACKEND": CHOICES["backend"], "QUEUES": ["default", "remote"]}}
RETRY = fa.RetryPolicy(initial_interval=0.1, maximum_attempts=3)
FLOWACTOR = {
    "connect": CHOICES["connect"],
    "timeout": 60,
    "tasks": {"*.retried_*": {"retry": RETRY}, **CHOICES["tasks"]},
}
