"""The Django integration keeps what was released. See ``tests/released/README.md``."""

import pytest

from tests.released.surface import stored
from tests.released.surface.integrations import RELEASES, breaks, pinned


@pytest.mark.parametrize("release", RELEASES)
def test_names_signatures_and_tables(release):
    """Programs still work, and so do the tables that their migration has created."""
    assert not breaks(release, "flowactor.ext.django")
    assert not list(
        stored.table_breaks(pinned(release, "tables")["django"], stored.django_tables())
    )


def test_settings():
    """Each option of the setting ``FLOWACTOR`` still takes the values that it took."""
    assert not pinned(RELEASES[-1], "django_settings").items() - stored.django_settings().items()
