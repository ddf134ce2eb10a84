"""Stands for the web server. It reads commands such as ``enqueue TASK ARGUMENT...`` and
``result ID`` from its input, and answers each with a line of JSON.
"""

import json
import sys

import django
from django.db import transaction
from django.utils.module_loading import import_string

import flowactor as fa


def enqueue(path, *arguments):
    with transaction.atomic():
        return import_string(path).enqueue(*arguments).id


def result(result_id):
    try:
        found = import_string("jobs.quick").get_backend().get_result(result_id)
    except fa.Unavailable:  # the node is restarting
        return {"status": None}
    return {
        "status": found.status,
        "value": found.return_value if found.status == "SUCCESSFUL" else None,
        "errors": [error.exception_class_path for error in found.errors],
    }


if __name__ == "__main__":
    django.setup()
    for line in sys.stdin:
        command, *arguments = line.split()
        sys.stdout.write(json.dumps(globals()[command](*arguments)) + "\n")
        sys.stdout.flush()
