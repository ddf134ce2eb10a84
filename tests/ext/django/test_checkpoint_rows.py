"""Rows as arguments of ``fa.compute``."""

from flowactor.workflow.steps.call_data import data_digest
from tests.ext.django.shop.models import Entry


def test_a_row_counts_by_its_primary_key():
    """A row that is not saved yet counts by its fields."""

    def digest(**fields):
        return data_digest(print, (Entry(**fields),))

    assert digest(pk=1, case="new") == digest(pk=1, case="sent") != digest(pk=2, case="sent")
    assert digest(case="a") == digest(case="a") != digest(case="b")
