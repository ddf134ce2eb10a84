"""The Django app that owns the two bookkeeping tables."""

from django.apps import AppConfig
from django.core import checks
from django.core.exceptions import ImproperlyConfigured

from flowactor.ext.django import conf


class FlowactorConfig(AppConfig):
    """Found by Django."""

    name = "flowactor.ext.django"
    label = "flowactor"

    def ready(self) -> None:
        """Let ``manage.py check`` validate the settings."""
        checks.register(_check_settings)


def _check_settings(**_: object) -> list[checks.CheckMessage]:
    try:
        conf.load()
    except ImproperlyConfigured as error:
        return [checks.Error(str(error), id="flowactor.E001")]
    return []
