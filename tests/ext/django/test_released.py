"""The Django integration keeps what was released. See ``tests/released/README.md``."""

import pytest

from tests.released.releases import SUPPORTED
from tests.released.surface import stored, value_classes
from tests.released.surface.integrations import RELEASES, breaks, pinned


@pytest.mark.parametrize("release", RELEASES)
def test_names_signatures_and_tables(release):
    """Programs still work, and so do the tables that their migration has created."""
    assert not breaks(release, "flowactor.ext.django")
    assert not list(
        stored.table_breaks(pinned(release, "tables")["django"], stored.django_tables())
    )


@pytest.mark.parametrize("release", SUPPORTED)
def test_settings(release):
    """Each option of the setting ``FLOWACTOR`` still takes the values that it took."""
    assert not pinned(release, "django_settings").items() - stored.django_settings().items()


@pytest.mark.parametrize("release", RELEASES)
def test_classes_that_are_stored_as_values_keep_their_fields(release):
    """This covers all integrations. It is in this folder because it needs Django's settings."""
    for library in ("langgraph", "pydantic_ai", "sqlalchemy"):
        pytest.importorskip(library)  # without it, the integration's classes would seem to be gone
    assert not list(value_classes.breaks(release, "flowactor.ext"))
