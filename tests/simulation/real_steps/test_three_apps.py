"""Three ordinary apps with realistic bugs, on SQLite. No invariant is needed to find them."""

import pytest

from tests.simulation.real_steps import three_apps

pytestmark = [pytest.mark.long, three_apps.each_case]


@pytest.fixture(autouse=True)
def database(case, tmp_path, monkeypatch):
    with three_apps.outside_systems(case, f"sqlite:///{tmp_path}/app.db", monkeypatch):
        yield


def test_an_exhaustive_search_finds_the_bug(case):
    """The failure names the table, the difference and the step."""
    three_apps.check_that_the_search_finds_the_bug(case)


def test_the_fixed_app_passes_an_exhaustive_search(case):
    """Serial ids, random codes and timestamps in the rows raise no false alarm."""
    three_apps.check_that_the_fix_passes_the_search(case)


def test_seeds_find_and_shrink_the_bug(case, tmp_path):
    """At most two faults remain, and the printed script repeats the failure."""
    three_apps.check_that_seeds_find_and_shrink_the_bug(case, tmp_path / "timeline.html")


def test_the_fixed_app_passes_random_faults(case):
    """Several runs at once, under every kind of fault, leave the same rows as without faults."""
    three_apps.check_that_the_fix_passes_all_kinds_of_faults(case)
