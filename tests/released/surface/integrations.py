"""Compares one integration with a release. ``tests/ext`` does that, as it has the libraries."""

import json
from pathlib import Path
from typing import Any

from tests.released.releases import SUPPORTED, versions_from
from tests.released.surface import compare, describe, stored
from tests.released.surface.intended import ONE_RETRY

RELEASES = versions_from("0.3.0")
"""The releases that have integrations."""


def pinned(release: str, name: str) -> Any:
    return json.loads((Path(__file__).parent / f"{release}/{name}.json").read_text())


def breaks(release: str, package: str) -> list[str]:
    """What no longer works for users of this module or package.

    Stored names are compared for every release, but signatures only for the supported ones.
    """
    renamed = stored.renamed(x for x in pinned(release, "class_names") if x.startswith(package))
    found = [f"the stored name {name} has changed" for name in renamed]
    if release in SUPPORTED:
        old = pinned(release, "integrations")
        old["modules"] = {name: x for name, x in old["modules"].items() if name.startswith(package)}
        assert old["modules"], f"{package} was not released"
        changes = compare.breaks(old, describe.describe(old["modules"]))
        found += [each for each in changes if not ONE_RETRY.search(each)]
    return found
