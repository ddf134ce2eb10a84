"""What an entry of a log does has not changed since it was written: ``README.md``."""

import tarfile

import pytest

from tests.released.applying import check_rows
from tests.released.opening import DATA, unpack
from tests.released.releases import LATEST_FORMAT


@pytest.mark.long
@pytest.mark.parametrize(
    "cluster", ["one", *(f"{number}/one" for number in range(2, LATEST_FORMAT + 1))]
)
@pytest.mark.parametrize("group", [0, 1, 2])
def test_the_same_log_leaves_the_same_rows(tmp_path, group, cluster):
    """A whole log, applied from its first entry on by the machine of this version, leaves the very
    rows that were stored then, history and remembered replies included.
    """
    check_rows(unpack(f"{cluster}.tar.xz", tmp_path).directory(1), group, tmp_path / "new")


@pytest.mark.long
@pytest.mark.parametrize("name", sorted(path.name for path in (DATA / "recordings").iterdir()))
def test_the_log_of_a_recording_leaves_the_same_rows(tmp_path, name):
    """The recordings have many events under the rules of old levels: see ``rare_events.py``."""
    with tarfile.open(DATA / "recordings" / name) as archive:
        archive.extractall(tmp_path, filter="data")
    for group in (0, 1):
        check_rows(tmp_path / "node-1-life-0", group, tmp_path / "new", entries_min=1)
