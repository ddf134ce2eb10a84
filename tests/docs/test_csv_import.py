"""The example's import reads what spreadsheets save, or fails at once with the cause."""

import csv
import re
import runpy

import pytest

import flowactor as fa
from tests.docs.blocks import DOCS

TEXT = 'id,name\r\n1,Zoë\r\n2,"Ann, ""A;B""\r\nSmith"\r\n'
ROWS = [{"id": "1", "name": "Zoë"}, {"id": "2", "name": 'Ann, "A;B"\r\nSmith'}]


@pytest.fixture
def imported(tmp_path, monkeypatch):
    """A function that returns the rows of all parts into which the example splits a file."""
    monkeypatch.chdir(tmp_path)
    example = runpy.run_path(str(DOCS / "examples/csv_import.py"), run_name="csv_import")
    files = example["files"]

    def rows_of(data):
        parts = example["split"].function(files.put_sync(data), 1)
        texts = (files.get_sync(part).splitlines(keepends=True) for part in parts)
        return [row for lines in texts for row in csv.DictReader(lines)]

    return rows_of


@pytest.mark.parametrize(
    "data",
    [
        TEXT.encode(),
        TEXT.replace("id,name", "ID,Name").encode(),
        TEXT.encode("utf-8-sig"),
        re.sub("(?<=[d12]),", ";", TEXT).encode("utf-8-sig"),
        re.sub("(?<=[d12]),", "\t", TEXT).encode("utf-16"),
        re.sub("(?<=[d12]),", " , ", TEXT).encode("utf-16-be"),
        f"{TEXT},\r\n\r\n".encode(),
        re.sub('(?<=[eë"])\r\n(?!S)', ",,\r\n", TEXT).encode(),
    ],
)
def test_saved_forms_give_the_same_rows(imported, data):
    """Encodings, separators, padding, empty rows and empty columns make no difference."""
    assert imported(data) == ROWS


@pytest.mark.parametrize(
    ("data", "cause"),
    [
        (TEXT.encode("cp1252"), "not UTF-8"),
        (b"", "line 1 must name the columns"),
        (b"Customers\r\n" + TEXT.encode(), "line 1 must name the columns"),
        (b"id,name,name\n1,a,b\n", "the same name"),
        (b"id,name\n1,a\n2,Smith, Ann\n", "line 3 has 3 cells instead of 2"),
        (b"id,name,\n1,a,b\n", "line 2 has a value in a column without a name"),
        (b"id,name\n1,a\nTotal,1\n", "the id in line 3 is not a whole number"),
        (b'id,name\n1,"a\n2,b\n', "unexpected end of data"),
        pytest.param(b"id,name\n1," + b"a" * 200_000, "larger than field limit", id="large cell"),
    ],
)
def test_an_unreadable_file_is_not_retried(imported, data, cause):
    """The error names the cause."""
    with pytest.raises(fa.NonRetryableError, match=cause):
        imported(data)


def test_only_an_uploaded_file_loses_its_byte_order_mark(tmp_path):
    """A string comes back as it was stored, and a named encoding is used as it is."""
    files = fa.Blobs(tmp_path)
    for value, encoding, text in [
        ("\ufeffé".encode(), None, "é"),
        ("\ufeffé", None, "\ufeffé"),
        ("a\0", None, "a\0"),
        ("é".encode("cp1252"), "cp1252", "é"),
    ]:
        with files.open_sync(files.put_sync(value), "r", encoding=encoding) as file:
            assert file.read() == text
