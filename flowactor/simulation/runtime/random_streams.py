"""Gives each part of a simulation its own stream of random numbers, derived from the seed."""

from random import Random
from typing import Final

from flowactor.ports import Entropy


def stream(seed: int, name: str) -> Random:
    """A random generator for ``name``. Drawing from one stream does not affect the others."""
    return Random(f"{seed}/{name}")  # strings seed it in the same way in every process


class SeededEntropy(Entropy):
    """``ports.Entropy`` from a seeded generator."""

    def __init__(self, random: Random) -> None:
        self._random: Final = random

    def token_hex(self, size_bytes: int) -> str:
        """See ``ports.Entropy``."""
        return self._random.randbytes(size_bytes).hex()

    def seed(self) -> int:
        """See ``ports.Entropy``."""
        return self._random.getrandbits(64)
