"""The released versions, from which the tests of compatibility take their cases.

``release.py`` adds each new version to ``releases.json``.
"""

import json
from pathlib import Path

from flowactor.limits import LEVEL

HERE = Path(__file__).parent
TABLE = HERE / "releases.json"
RELEASES = json.loads(TABLE.read_text())
"""The ``level`` of each version and the ``commit`` of its archive, oldest first."""
LATEST_FORMAT = max(release["level"] for release in RELEASES.values())
SUPPORTED = tuple(version for version, each in RELEASES.items() if each["level"] >= LEVEL - 1)
"""The versions whose programs, nodes, clients and workers still work."""
UNSUPPORTED = tuple(version for version in RELEASES if version not in SUPPORTED)
"""The earlier versions. Only their data still opens."""


def versions_from(first: str) -> tuple[str, ...]:
    """This version and all later ones."""
    versions = tuple(RELEASES)
    return versions[versions.index(first) :]


def formats_from(first: int) -> range:
    """This data format and all later ones that have fixtures."""
    return range(first, LATEST_FORMAT + 1)


def archive_of(version: str) -> Path:
    """The file that has the package as it was released."""
    return HERE / f"flowactor-{version}.tar.xz"


def manual_archive_of(version: str) -> Path:
    """The file that has the manual as it was released, with the tests of its examples."""
    return HERE / f"manual-{version}.tar.xz"
