"""The released versions, from which the tests of compatibility take their cases.

``release.py`` adds each new version to ``releases.json``.
"""

import json
from pathlib import Path

HERE = Path(__file__).parent
TABLE = HERE / "releases.json"
RELEASES = json.loads(TABLE.read_text())
"""The ``level`` of each version and the ``commit`` of its archive, oldest first."""
LATEST_FORMAT = max(release["level"] for release in RELEASES.values())


def versions_from(first: str) -> tuple[str, ...]:
    """This version and all later ones."""
    versions = tuple(RELEASES)
    return versions[versions.index(first) :]


def archive_of(version: str) -> Path:
    """The file that has the package as it was released."""
    return HERE / f"flowactor-{version}.tar.xz"
