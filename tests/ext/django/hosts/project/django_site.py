"""Enqueues the tasks of ``portable`` from a view of Django, whose URLconf this is too."""

import json

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import JsonResponse
from django.urls import path
from django.utils.module_loading import import_string


def enqueue(request, name):
    args, kwargs = json.loads(request.body)
    return JsonResponse([import_string(f"portable.{name}").enqueue(*args, **kwargs).id], safe=False)


urlpatterns = [path("<name>", enqueue)]
settings.ROOT_URLCONF, settings.ALLOWED_HOSTS, settings.FORCE_SCRIPT_NAME = __name__, ["*"], None
web = get_wsgi_application()
