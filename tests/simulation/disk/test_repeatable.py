"""Equal seeds give equal bytes on disk, in every process and after any other work."""

import subprocess
import sys

import pytest

from tests.simulation.disk.crashing import lives
from tests.storage.building import ENVIRONMENT

PROGRAM = """
import sys
from tests.simulation.disk.crashing import lives
for seed in map(int, sys.argv[1:]):
    print(seed, lives(seed, 4)[0].digest())
"""


def digests(seeds, hash_seed):
    """Seed -> digest of the device, computed in another process."""
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM, *map(str, seeds)],
        env={**ENVIRONMENT, "PYTHONHASHSEED": hash_seed},
        capture_output=True,
        text=True,
        check=True,
        timeout=50,
    )
    return dict(line.split() for line in done.stdout.splitlines())


@pytest.mark.long
@pytest.mark.processes
def test_same_seed_same_bytes():
    """Devices with equal seeds are identical in a process with another hash seed, in another order,
    and here after other tests.
    """
    here = {str(seed): lives(seed, 4)[0].digest() for seed in (2, 3, 1)}
    assert digests((3, 1, 2), "77") == here
    assert len(set(here.values())) == 3
