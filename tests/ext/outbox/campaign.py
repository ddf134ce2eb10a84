"""Runs the model for many seeds: ``python -m tests.ext.outbox.campaign FIRST COUNT``."""

import logging
import random
import sys

import pytest
import trio
import trio.testing

from flowactor.ext import system
from flowactor.ext.outbox import delivery, journal, repeats, succession
from tests.ext.outbox import model


def play(seed, *mutations):
    """Play and check one history, with small batches and in virtual time. It is repeatable."""

    async def main():
        world = model.World(seed, is_calm=seed % 4 == 0)
        await world.play()
        world.check()

    rng = random.Random(seed)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(trio._core._run, "_ALLOW_DETERMINISTIC_SCHEDULING", True)
        patch.setattr(trio._core._run, "_r", rng)
        patch.setattr(system, "now", model.now)
        patch.setattr(system, "_LATEST", [0.0])
        patch.setattr(system, "unique_id", lambda: rng.randbytes(16).hex())
        patch.setattr(delivery, "BATCH_ROWS", rng.choice([2, 3, 3, 40]))
        patch.setattr(delivery, "_SEQUENCE_SECONDS", rng.choice([0.005, 1, 1]))
        patch.setattr(delivery, "start_all", model.Cluster.start_all)
        patch.setattr(journal, "PAGE_ROWS", 2)
        patch.setattr(succession, "HOLDERS", {})
        patch.setattr(
            repeats, "at_most_once_test", lambda _: lambda _: False
        )  # the model has no app
        for mutation in mutations:
            patch.setattr(*mutation)
        try:
            trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
        except AssertionError as error:
            error.add_note(f"seed {seed}")
            raise


if __name__ == "__main__":
    logging.disable()
    first, count = map(int, sys.argv[1:])
    failures = 0
    for each in range(first, first + count):
        try:
            play(each)
        except AssertionError as failure:
            failures += 1
            print(f"seed {each}: {failure}", flush=True)  # noqa: T201
        if (done := each + 1 - first) % 500 == 0 or done == count:
            print(f"{failures} of {done} seeds have failed", flush=True)  # noqa: T201
    sys.exit(bool(failures))
