"""Random network faults (``traffic``): guarantees of connections, and reproducibility by seed."""

import os
import subprocess
import sys
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path

import pytest

PROGRAM = Path(__file__).with_name("traffic.py")
specification = spec_from_file_location("network_traffic", PROGRAM)
traffic = module_from_spec(specification)
specification.loader.exec_module(traffic)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("frames", [False, True], ids=["websocket", "frames"])
def test_connections_keep_their_promise_on_bad_days(seed: int, frames: bool) -> None:
    """The data read is a prefix of the data sent, up to an end or an error, and every answer
    matches its question. When the network is calm again, no task waits for a lost peer and no
    kernel keeps dead connections.
    """
    traffic.digest(seed, frames=frames)


@pytest.mark.long
def test_a_seed_is_the_same_day_in_every_process() -> None:
    """The same seed gives the same bytes at the same nanoseconds in another process and after other
    runs. Another seed gives another run.
    """
    seed = 5
    found = subprocess.run(
        [sys.executable, PROGRAM, str(seed)],
        env={**os.environ, "PYTHONHASHSEED": "77"},
        capture_output=True,
        check=True,
        text=True,
    ).stdout
    assert found.split() == [traffic.digest(seed, frames=kind) for kind in (False, True)]
    assert traffic.digest(seed + 1, frames=True) not in found
