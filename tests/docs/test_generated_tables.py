"""The tables that come from the code are complete and current."""

import pytest

from flowactor.metrics.catalog import CATALOG
from flowactor.observability.events import ObservedEvent
from tests.docs import json_keys
from tests.docs.blocks import DOCS, name
from tests.docs.generate import stale_pages, with_tables


def test_the_tables_are_current():
    """No event, metric, JSON key or option has changed since the pages were generated."""
    assert [*map(name, stale_pages())] == [], "run python -m tests.docs.generate"


@pytest.mark.parametrize(
    ("page", "expected"),
    [
        ("operating/metrics.md", [f"| `{metric}` |" for metric in CATALOG]),
        ("reference/events.md", [f"| `{each.__name__}` |" for each in ObservedEvent.__args__]),
        ("reference/output.md", [f"generated: keys {each} -->" for each in json_keys.FUNCTIONS]),
    ],
    ids=["metrics", "events", "keys"],
)
def test_a_page_asks_for_all_its_tables(page, expected):
    """A new topic of metrics, log level or JSON object cannot be left out."""
    text = (DOCS / page).read_text()
    assert [each for each in expected if each not in text] == []


def test_an_edited_table_is_replaced():
    """The text around it stays, and so does the text between two tables."""
    page = with_tables(
        2 * "before\n<!-- generated: exit-codes -->\n| 7 | x |\n<!-- end -->\nafter\n"
    )
    assert "| 7 |" not in page
    assert page.count("before\n") == 2
    assert page.endswith("| 130 | Interrupted by Ctrl-C. |\n\n<!-- end -->\nafter\n")


def test_a_key_without_an_explanation_is_refused(monkeypatch):
    """Whoever adds a key to a command's JSON has to explain it."""
    monkeypatch.setitem(json_keys.document("start"), "color", "red")
    with pytest.raises(AssertionError, match=r"started is wrong about \{'color'\}"):
        json_keys.rows("start")
