"""Compares one integration with its release. ``tests/ext`` does that, as it has the libraries."""

import json
from pathlib import Path
from typing import Any

from tests.released.surface import compare, describe, stored


def pinned(name: str) -> Any:
    return json.loads((Path(__file__).parent / f"eeb5ec55/{name}.json").read_text())


def breaks(package: str) -> list[str]:
    """What no longer works for users of this module or package."""
    old = pinned("integrations")
    old["modules"] = {name: x for name, x in old["modules"].items() if name.startswith(package)}
    assert old["modules"], f"{package} was not released"
    renamed = stored.renamed(name for name in pinned("class_names") if name.startswith(package))
    found = compare.breaks(old, describe.describe(old["modules"]))
    return found + [f"the stored name {name} has changed" for name in renamed]
