"""The Django integration keeps what eeb5ec55 released. See ``tests/released/README.md``."""

from tests.released.surface import stored
from tests.released.surface.integrations import breaks, pinned


def test_names_signatures_and_tables():
    """Programs still work, and so do the tables that their migration has created."""
    assert not breaks("flowactor.ext.django")
    assert not list(stored.table_breaks(pinned("tables")["django"], stored.django_tables()))
