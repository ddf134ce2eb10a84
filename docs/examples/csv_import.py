"""Imports a large CSV file in parts, on three nodes in one process.

The cells are still strings. Spreadsheets write dates and amounts in the user's locale, so parse
them with an explicit format.

In production, change ``"files"`` to the URL of a bucket, start three nodes with
``--app csv_import:app``, and get the client from ``fa.connect``.

Prints::

    imported 30000 rows
"""

import asyncio
import csv
from collections.abc import Iterator
from itertools import islice
from pathlib import Path
from typing import TextIO

import flowactor as fa

files = fa.Blobs("files")


def read_rows(source: TextIO) -> Iterator[list[str]]:
    """Yield the header, and then each row that is not empty."""
    first_line = source.readline()
    for delimiter in ",;\t":  # spreadsheets choose it by the user's locale
        names = next(csv.reader([first_line], delimiter=delimiter))
        header = [name.strip().lower() for name in names]
        if "id" in header:
            break
    else:
        raise csv.Error(f"line 1 must name the columns, including id: {first_line!r:.80}")
    columns = [index for index, name in enumerate(header) if name]
    if len({header[index] for index in columns}) < len(columns):
        raise csv.Error("two columns in line 1 have the same name")
    yield [header[index] for index in columns]

    rows = csv.reader(source, delimiter=delimiter, skipinitialspace=True, strict=True)
    for row in rows:
        cells = [cell.strip() for cell in row]
        if not any(cells):
            continue
        where = f"line {rows.line_num + 1}"
        if len(cells) != len(header):
            raise csv.Error(f"{where} has {len(cells)} cells instead of {len(header)}")
        if any(cell and not name for name, cell in zip(header, cells, strict=True)):
            raise csv.Error(f"{where} has a value in a column without a name")
        if not cells[header.index("id")].isdecimal():  # such as a row of totals
            raise csv.Error(f"the id in {where} is not a whole number")
        yield [cells[index] for index in columns]


@fa.step
def split(file: fa.Blob[bytes], rows_per_part: int) -> list[fa.Blob[str]]:
    parts = []
    try:
        with files.open_sync(file, "r") as source:
            rows = read_rows(source)
            header = next(rows)
            while batch := list(islice(rows, rows_per_part)):
                with files.create_sync("w") as part:
                    csv.writer(part).writerows([header, *batch])
                parts.append(part.blob)
    # A blob never changes, so a retry would fail in the same way.
    except UnicodeError as error:
        raise fa.NonRetryableError('the file is not UTF-8: save it as "CSV UTF-8"') from error
    except csv.Error as error:
        raise fa.NonRetryableError(f"the file cannot be imported: {error}") from error
    return parts


@fa.step
def import_part(part: fa.Blob[str]) -> int:
    with files.open_sync(part, "r") as source:
        customers = list(csv.DictReader(source))
    # Write them to your database here. A step can run twice, so use an upsert.
    return len(customers)


@fa.workflow
async def import_csv(file: fa.Blob[bytes], rows_per_part: int = 50_000) -> int:
    parts = await split(file, rows_per_part)
    imports = (fa.execute_child(import_part.run, part) for part in parts)
    return sum(await fa.gather(*imports, limit=6))


app = fa.App([import_csv, import_part], loop="asyncio")


async def main() -> None:
    async with fa.local_cluster(app, data="data", size=3) as nodes:
        file = await files.put_file("customers.csv")
        rows = await nodes[0].client.execute(import_csv, file, 5_000)
        print(f"imported {rows} rows")


if __name__ == "__main__":
    Path("customers.csv").write_text("id,name\n" + "".join(f"{n},Ada\n" for n in range(30_000)))
    asyncio.run(main())
