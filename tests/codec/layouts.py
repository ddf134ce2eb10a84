"""Finds the layouts of all record classes."""

import importlib
import pkgutil
from typing import Any

import flowactor
from flowactor.codec import record_layouts


def all_layouts() -> list[Any]:
    for module in pkgutil.walk_packages(flowactor.__path__, "flowactor."):
        if not module.name.endswith("__main__") and not module.name.startswith("flowactor.ext."):
            importlib.import_module(module.name)
    return [layout for _, layout in sorted(record_layouts.BY_TAG.items())]
