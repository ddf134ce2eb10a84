"""Replaces the site's views: enqueues a task for each line of input, and prints its id."""

import importlib
import json
import os
import sys
from contextlib import nullcontext

import django
from django.db import transaction

if __name__ == "__main__":
    os.environ["DJANGO_SETTINGS_MODULE"] = "settings"
    django.setup()
    jobs = importlib.import_module("jobs")
    for line in sys.stdin:
        name, arguments, keywords, in_transaction = json.loads(line)
        with transaction.atomic() if in_transaction else nullcontext():
            result = getattr(jobs, name).enqueue(*arguments, **keywords)
        sys.stdout.write(f"{result.id}\n")
        sys.stdout.flush()
