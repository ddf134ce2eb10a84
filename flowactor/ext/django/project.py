"""``flowactor.ext.django.project:app`` is the app of the project in ``DJANGO_SETTINGS_MODULE``."""

from importlib import import_module

from django.core.exceptions import ImproperlyConfigured

import flowactor as fa
from flowactor.ext.django import conf
from flowactor.ext.django.assembly import make_app
from flowactor.ext.django.hook import OwnConnections, set_up


def load_app() -> fa.App:
    """Set up Django, and return the app that the settings name.

    Raises:
        ImproperlyConfigured: the option ``app`` does not name the result of ``make_app``.
    """
    set_up()
    path = conf.load().app
    if not path:
        return make_app()
    module, _, name = path.partition(":")
    found = getattr(import_module(module), name, None) if name else None
    if not isinstance(found, fa.App):
        raise ImproperlyConfigured(
            f"the option 'app' is {path!r}, which is not an app. Write MODULE:NAME, as in"
            " 'shop.workflows:app'"
        )
    # ``make_app`` adds this hook to every app, so its absence reveals a plain ``fa.App``.
    if not any(isinstance(hook, OwnConnections) for hook in found.around):
        raise ImproperlyConfigured(
            f"{path} would run neither tasks nor the outbox: create it with"
            " flowactor.ext.django.make_app instead of fa.App"
        )
    return found


app = load_app()
