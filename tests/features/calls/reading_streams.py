"""Reads the stream of a run, and lists the words that the counting workflow publishes."""

from tests.features.calls.workflows import words

COUNTED = ["begin", *map(str, range(1, 11)), "end"]


async def read(run, **options):
    return [word async for word in run.stream(words, **options)]
