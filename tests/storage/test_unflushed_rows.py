"""The index of rows that are not stored yet."""

from random import Random

from flowactor._support.unflushed_rows import UnflushedRows


def test_reads_find_what_a_search_of_all_rows_finds():
    """Between any writes, replacements and clearings."""
    rng, rows, found = Random(1), UnflushedRows([((0, 0, 0), "first")]), 0
    for number in range(5000):
        key = tuple(rng.randrange(4) for _ in range(3))
        if rng.random() < 0.01:
            rows.clear()
        elif rng.random() < 0.7:
            rows[key] = number
        else:
            prefix = key[: rng.randrange(4)]
            expected = [row for row in rows.items() if row[0][: len(prefix)] == prefix]
            assert sorted(rows.under(list(prefix))) == sorted(expected)
            found += bool(expected)
    assert found > 500
