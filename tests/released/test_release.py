"""The release command refuses mistakes, and the table of releases matches the files and pages."""

import re
import tarfile

import pytest

from tests.released import release
from tests.released.manual.archive import ARCHIVED
from tests.released.releases import HERE, RELEASES, SUPPORTED, archive_of, manual_archive_of


@pytest.mark.parametrize("version", RELEASES)
def test_each_release_has_its_files(version):
    """Its archive is from the commit that the table names, and its level counts as released. Its
    surface and its manual are kept only while it is supported.
    """
    with tarfile.open(archive_of(version)) as archive:
        assert archive.pax_headers["comment"].startswith(RELEASES[version]["commit"])
    assert (HERE / f"surface/{version}/python.json").exists() == (version in SUPPORTED)
    assert manual_archive_of(version).exists() == (version in SUPPORTED)
    assert f"| {RELEASES[version]['level']} | not released" not in release.LEVELS_PAGE.read_text()


@pytest.mark.parametrize(
    ("version", "level", "updates_archive", "problem"),
    [
        ("9.0.1", 90, False, ""),
        ("9.0.0", 90, True, ""),
        ("9.0.0", 90, False, "already released"),
        ("9.1.0", 91, False, "needs tests/released/make_data_91.py"),
        ("9.1.0", 92, False, "at most one level"),
        ("9.0.0", 91, True, "needs the latest release"),
        ("9.0.1", 90, True, "needs the latest release"),
    ],
)
def test_mistakes_are_refused(version, level, updates_archive, problem):
    """Nothing that is pinned is written again, and a new level needs its fixtures."""
    releases = {"9.0.0": {"level": 90}}
    found = release.obstacle(releases, version, level, updates_archive=updates_archive)
    assert problem in found if problem else not found


def test_the_command_finds_the_tables_of_the_manual():
    """A second attempt replaces the row of the first."""
    page = before = release.LEVELS_PAGE.read_text()
    for commit in ("aaaaaaaa", "bbbbbbbb"):
        page = release.with_data_format(page, 91, "9.1.0", commit)
    assert set(page.splitlines()) ^ set(before.splitlines()) == {"| 91 | 9.1.0 | bbbbbbbb |"}
    page = release.with_released_level(release.LEVELS_PAGE.read_text(), release.LEVEL, "9.1.0")
    assert f"\n| {release.LEVEL} | 9.1.0 | [" in page


def test_the_tests_for_the_next_manual_need_no_other_tests():
    """Otherwise they could not run from its archive, and only the release would notice that."""
    paths = [release.ROOT / path for path in ARCHIVED if path.startswith("tests/")]
    files = {file for path in paths for file in (path.glob("*.py") if path.is_dir() else [path])}
    source = "".join(file.read_text() for file in files)
    modules = re.findall(r"(?m)^ *(?:from|import) (tests\S*)", source)
    assert {release.ROOT / f"{module.replace('.', '/')}.py" for module in modules} <= files
